"""The timing of races follows the speed of the steps, and a race without evidence says so."""

import threading
from concurrent.futures import wait

import pytest
from tidefs.deploy.fstest.semantics import run
from tidefs.deploy.fstest.semantics.calls import KernelCalls
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.machines import Machine
from tidefs.deploy.fstest.semantics.model import (
    NOT_EXERCISED,
    ExecutedStep,
    LitmusResult,
    LitmusRun,
)
from tidefs.deploy.fstest.semantics.races import delays_ms, is_exercised
from tidefs.deploy.fstest.semantics.selection import LitmusSelection
from tidefs.deploy.fstest.semantics.steps import A, B, C
from tidefs.deploy.fstest.semantics.syntax import parse


@pytest.fixture
def runner(tmp_path):
    runner = run.LitmusRunner([Machine(KernelCalls(tmp_path))] * 2, ".", None, threading.Event())
    yield runner
    wait(runner.close())


@pytest.mark.parametrize("took_ms", [0.1, 5_000])
def test_each_mount_starts_with_during_and_after_the_other(took_ms):
    delays = [delays_ms(number, {A: [took_ms], C: [took_ms]}) for number in range(6)]
    assert all(0 in one.values() for one in delays)
    for who in (A, C):
        assert any(0 < one[who] < took_ms for one in delays)
        assert any(one[who] > took_ms for one in delays)


def test_the_runner_delays_by_the_times_that_it_has_measured(runner, monkeypatch):
    pauses_ms = []
    monkeypatch.setattr(run, "pause", lambda stop, duration_ms: pauses_ms.append(duration_ms))
    test = CATALOGUE["publish-by-rename"]
    (writer,) = (one for one in runner.run(test, 0, measure=False).events if one.who == A)
    runner.run(test, 3, measure=False)
    assert max(pauses_ms) == pytest.approx(1.25 * (writer.ended_us - writer.began_us) / 1000)


@pytest.mark.parametrize(
    ("name", "mode", "outcomes", "began_us", "expected"),
    [
        ("publish-by-rename", "strict", ["old", "old"], 5, False),
        ("publish-by-rename", "strict", ["old", "new"], 5, True),
        ("publish-by-rename", "strict", ["old", "new"], 11, False),
        ("message-passing-closed", "afs", ["too early"], 5, False),
        ("message-passing", "afs", ["too early"], 5, True),
    ],
)
def test_when_a_race_is_exercised(name, mode, outcomes, began_us, expected):
    events = [
        ExecutedStep(A, "", "", 0, 10, raced=True),
        ExecutedStep(B, "", "", began_us, 20, raced=True),
    ]
    runs = [LitmusRun(outcome, {}, events) for outcome in outcomes]
    assert is_exercised(LitmusResult(CATALOGUE[name], mode, mode, runs)) == expected


def test_a_race_without_evidence_gets_another_round_and_stays_undecided(runner):
    text = b"together:\nA creates x\nB looks up y\nend\ninconclusive: absent\nrepeat: 2"
    test = parse("mine", text + b"\nexpect all: there or absent")
    result = LitmusSelection([test], ["strict"], 1).trial(runner, test, "strict")
    assert (result.counts, result.undecided) == ({"absent": 4}, NOT_EXERCISED)
