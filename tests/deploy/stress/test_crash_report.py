"""The text and the JSON of a crash test have the same warnings."""

import pytest
from tidefs.deploy.fstest.stress.crash_states import report
from tidefs.deploy.fstest.stress.crash_states.outcome import CrashOutcome
from tidefs.deploy.fstest.stress.model import Plan


@pytest.mark.parametrize("misses_output", [False, True])
def test_an_empty_output_is_a_warning(misses_output):
    plan = Plan("", [], "strict", "strict", 1, [], [], ["true"], 1, 1, check="true")
    outcome = CrashOutcome(plan, misses_output=misses_output)
    text, warnings = " ".join(report.lines(outcome)), report.as_json(outcome)["warnings"]
    assert len(warnings) == text.count("Warning: ") == misses_output
    assert all(f"Warning: {warning}" in " ".join(text.split()) for warning in warnings)
