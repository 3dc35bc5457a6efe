"""The litmus catalogue: tests can fail, outcomes are distinct, and guarantees are documented."""

import re

import pytest
from tidefs.client.modes import MODES as BUILT
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.guarantees import MODES, SENTENCES
from tidefs.deploy.fstest.semantics.model import (
    ERROR_PREFIX,
    FAILED,
    UNFORESEEN,
    LitmusResult,
    LitmusRun,
    outcome_of,
)
from tidefs.deploy.fstest.semantics.steps import (
    NAMES,
    KillLeader,
    Race,
    Step,
    Until,
)
from tidefs.tests.tidy.packages import ROOT

TESTS = list(CATALOGUE.values())
OUTCOMES = [(test, outcome) for test in TESTS for outcome in test.outcomes]
JUDGED = [(test, mode) for test in TESTS for mode in test.guarantees]


def named(value):
    return getattr(value, "name", value)


def result(test, mode, *outcomes):
    return LitmusResult(test, mode, mode, [LitmusRun(outcome, {}, []) for outcome in outcomes])


def steps_of(test):
    yield from test.before
    for part in test.program:
        yield from part.steps if isinstance(part, Race) else [part]


@pytest.mark.parametrize(("test", "outcome"), OUTCOMES, ids=named)
def test_each_outcome_is_recognised(test, outcome):
    assert outcome_of(test, outcome.example) == outcome.name


@pytest.mark.parametrize(("test", "mode"), JUDGED, ids=named)
def test_what_a_mode_does_not_allow_is_detected(test, mode):
    allowed = test.guarantees[mode].allowed
    for outcome in test.outcomes:
        name = outcome_of(test, outcome.example)
        among_others = result(test, mode, *sorted(allowed), name)
        assert among_others.forbidden == ([] if name in allowed else [outcome.name])


@pytest.mark.parametrize("test", TESTS, ids=named)
def test_failed_calls_and_unforeseen_outcomes_are_never_allowed(test):
    fine = dict(test.outcomes[0].example)
    for name in fine:
        failed = outcome_of(test, fine | {name: f"{ERROR_PREFIX}Input/output error"})
        strange = outcome_of(test, fine | {name: "torn bytes of nobody"})
        assert (failed, strange) == (FAILED, UNFORESEEN)
    assert outcome_of(test, fine | {"opens x": f"{ERROR_PREFIX}No such file"}) == FAILED
    for mode in test.guarantees:
        assert result(test, mode, FAILED, UNFORESEEN).forbidden == [UNFORESEEN, FAILED]


@pytest.mark.parametrize("test", TESTS, ids=named)
def test_each_test_is_well_formed(test):
    names = [outcome.name for outcome in test.outcomes]
    assert len(set(names)) == len(names)
    cuts = any(
        isinstance(part, Step) and part.action.method == "disconnect" for part in test.program
    )
    assert set(test.guarantees) == ({"coda"} if cuts else set(MODES))
    for guarantee in test.guarantees.values():
        assert guarantee.allowed
        assert guarantee.allowed <= set(names)
        assert guarantee.because
    mounts = {part.who for part in steps_of(test) if not isinstance(part, KillLeader)}
    assert mounts == set(range(test.mounts))
    assert test.mounts <= len(NAMES)
    assert test.question.endswith("?")
    assert test.source
    assert bool(test.before) == bool(test.setup_description)
    assert test.kills == any(isinstance(part, KillLeader) for part in test.program)
    assert (test.repeats > 1) == any(isinstance(part, Race) for part in test.program)


@pytest.mark.parametrize("test", TESTS, ids=named)
def test_outcomes_use_only_values_that_steps_observe(test):
    seen = {part.seen for part in steps_of(test) if isinstance(part, Step)}
    for outcome in test.outcomes:
        assert set(outcome.example) <= seen


@pytest.mark.parametrize("test", TESTS, ids=named)
def test_only_the_last_step_measures(test):
    """A step after the measurement would be delayed in some rounds and not in others."""
    assert not any(isinstance(part, Until) for part in test.program[:-1])


def test_every_disconnected_mount_is_reconnected():
    """Otherwise the next test would start with an offline mount."""
    for test in TESTS:
        actions = [
            (part.action.method, part.who) for part in test.program if isinstance(part, Step)
        ]
        away = [who for kind, who in actions if kind == "disconnect"]
        assert away == [who for kind, who in actions if kind == "reconnect"]


def test_most_tests_tell_the_modes_apart():
    shared = [test for test in TESTS if len(test.guarantees) > 1]
    alike = [
        test.name for test in shared if len({p.allowed for p in test.guarantees.values()}) == 1
    ]
    assert alike == [
        "own-write",
        "read-after-close",
        "publish-by-rename",
        "leader-dies",
        "message-passing-closed",
        "append",
        "lost-update",
        "locked-update",
    ]


def test_every_mode_has_its_row():
    assert set(BUILT) <= set(MODES)


@pytest.mark.parametrize("mode", MODES)
def test_guarantees_appear_in_the_documentation(mode):
    names = ("guarantees", "modes", "offline", "locks", "posix")
    pages = [(ROOT / f"docs/spec/{name}.md").read_text() for name in names]
    text = re.sub(r"\s+", " ", " ".join(pages).replace("**", ""))
    missing = [words for words in SENTENCES[mode].values() if words not in text]
    assert not missing, "docs/spec/ and deploy/fstest/semantics/guarantees.py say different things"
