"""The verdict of a test is the worst of its checks, and nothing unchecked counts as passed."""

import pytest
from tidefs.deploy.fstest.stress.model import Check, StressPlan, Verdict
from tidefs.deploy.fstest.stress.outcome import StressOutcome

PASSED, UNKNOWN, VIOLATED = Verdict


def outcome_of(*checks):
    plan = StressPlan("", [], "strict", "strict", 3, ["data"], [], [], 60, 1)
    outcome = StressOutcome(plan, {}, 0, 0)
    outcome.add(checks)
    return outcome


@pytest.mark.parametrize(
    ("rounds", "verdict", "detail"),
    [
        ([PASSED, PASSED], PASSED, "0"),
        ([PASSED, UNKNOWN, PASSED], UNKNOWN, "1"),
        ([UNKNOWN, VIOLATED, VIOLATED, UNKNOWN, PASSED], VIOLATED, "1"),
    ],
)
def test_the_first_of_the_worst_results_is_retained(rounds, verdict, detail):
    outcome = outcome_of(*(Check("data", "g", one, 2, str(at)) for at, one in enumerate(rounds)))
    assert outcome.checks == [Check("data", "g", verdict, 2 * len(rounds), detail)]
    assert outcome.verdict is verdict


def test_a_guarantee_without_results_is_unknown():
    assert outcome_of().verdict is UNKNOWN
    assert (
        outcome_of(Check("data", "g", PASSED, 0), Check("data", "h", PASSED, 9)).verdict is UNKNOWN
    )
    assert (
        outcome_of(Check("data", "g", PASSED, 0), Check("data", "g", PASSED, 9)).verdict is PASSED
    )


@pytest.mark.parametrize(("found", "verdict"), [(PASSED, UNKNOWN), (VIOLATED, VIOLATED)])
def test_an_interrupted_test_has_not_passed(found, verdict):
    outcome = outcome_of(Check("data", "g", found, 1))
    outcome.is_interrupted = True
    assert outcome.verdict is verdict
