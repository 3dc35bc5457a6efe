"""The litmus runner on a local disk, where every outcome is sequentially consistent."""

import os
import threading
from concurrent.futures import wait

import pytest
from tidefs.deploy.fstest.semantics.calls import KernelCalls
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.lanes import Lane, at_once
from tidefs.deploy.fstest.semantics.machines import Machine
from tidefs.deploy.fstest.semantics.model import FAILED, LitmusResult
from tidefs.deploy.fstest.semantics.run import LEADER_DIES, LitmusRunner, between
from tidefs.deploy.fstest.semantics.steps import (
    A,
    B,
    KillLeader,
    Race,
    Step,
    Until,
    looks_up,
    opens,
    reads,
)

LOCAL_DISKS_MAY = {"rewrite-in-place": {"split"}, "rewrite-read-whole": {"split"}}
"""POSIX makes write(2) atomic for concurrent readers, but many local file systems do not."""


class Deaths:
    """A fake fault injector that counts leader kills."""

    def __init__(self, *, often=False):
        self.often = often
        self.count = 0

    def kill_leader(self):
        self.count += 1

    def maybe_inject(self):
        self.count += self.often
        return self.often


class NoLink:
    """A fake link for a local disk. ``log`` records the requested operations."""

    recorder = ""

    def __init__(self):
        self.log = []

    def cut(self, *, weak):
        self.log.append("weak" if weak else "cut")

    def join(self):
        self.log.append("join")


@pytest.fixture
def on_local_disk(tmp_path):
    """A factory of runners whose four mounts are the same directory."""
    (tmp_path / "here").mkdir()
    runners = []

    def make(faults=None, link=None):
        stop, link = threading.Event(), link or NoLink()
        runner = LitmusRunner(
            [Machine(KernelCalls(tmp_path), link)] * 4, "here", faults or Deaths(), stop
        )
        runners.append(runner)
        return runner

    yield make
    for runner in runners:
        wait(runner.close())


@pytest.mark.parametrize("name", CATALOGUE)
def test_a_local_disk_is_sequential(name, on_local_disk):
    test, runner = CATALOGUE[name], on_local_disk()
    runs = [runner.run(test, number, measure=True) for number in range(4)]
    if "strict" not in test.guarantees:
        assert {run.outcome for run in runs} == {test.outcomes[0].name}, runs
        return
    result = LitmusResult(test, "local", "strict", runs)
    assert set(result.forbidden) <= LOCAL_DISKS_MAY.get(name, set()), runs
    if isinstance(test.program[-1], Until):
        assert result.stalest.stale_us == 0
        assert result.stalest.fresh


def test_steps_are_recorded_in_order(on_local_disk):
    run = on_local_disk().run(CATALOGUE["read-after-close"], 0, measure=False)
    assert [event.description for event in run.events] == [
        "opens, reads and closes x",
        "opens x to write",
        "writes new to x",
        "closes x",
        "opens x",
        "reads x",
        "closes x",
    ]
    assert [*run.seen.values()] == ["old", "new"]
    times = [at for event in run.events for at in (event.began_us, event.ended_us)]
    assert times == sorted(times)
    assert run.trips is None, "a local disk has no servers, and counts no round trips"


def test_a_mount_is_disconnected_and_reconnected(on_local_disk):
    link = NoLink()
    run = on_local_disk(link=link).run(CATALOGUE["slow-link"], 0, measure=False)
    assert link.log == ["weak", "join"]
    words = [event.description for event in run.events]
    assert words[0] == "has a slow link"
    assert words[-2] == "reconnects"


def test_an_unmeasured_run_does_not_poll(on_local_disk):
    run = on_local_disk().run(CATALOGUE["create-seen"], 0, measure=False)
    assert run.stale_us is None
    assert not any(event.attempts for event in run.events)


def test_a_failed_call_is_an_outcome(on_local_disk):
    test = CATALOGUE["own-write"]._replace(program=(Step(A, opens("missing")),))
    run = on_local_disk().run(test, 0, measure=False)
    assert run.outcome == FAILED
    assert "No such file" in run.events[0].seen


def test_the_duration_of_staleness_is_measured(on_local_disk, tmp_path, monkeypatch):
    """The name appears late: the test creates it after three failed lookups."""
    attempts = []

    def stat(path, *arguments, **options):
        if path == "late":
            attempts.append(path)
            if len(attempts) == 4:
                (tmp_path / "here" / "create-seen-1" / "late").touch()
        return found(path, *arguments, **options)

    found = os.stat
    monkeypatch.setattr(os, "stat", stat)
    program = (
        Step(A, looks_up("other")),
        Step(B, looks_up("late"), "r"),
        Until(B, looks_up("late"), "there"),
    )
    test = CATALOGUE["create-seen"]._replace(program=program)
    run = on_local_disk().run(test, 0, measure=True)
    *_, late, until = run.events
    assert late.seen == "absent"
    assert until.seen == "there"
    assert run.fresh
    assert until.ended_us > run.events[0].ended_us + run.stale_us > until.began_us


def test_racing_steps_run_concurrently(on_local_disk):
    """The two steps wait for each other, so they would deadlock if run sequentially."""
    meeting = threading.Barrier(2, timeout=100)
    lanes = [Lane(name) for name in "AB"]
    places = at_once([(lane, meeting.wait) for lane in lanes])
    assert sorted(places) == [0, 1]
    for lane in lanes:
        lane.close()
    run = on_local_disk().run(CATALOGUE["store-buffering"], 0, measure=False)
    assert sum(event.raced for event in run.events) == 4


def test_no_lane_starts_before_all_are_ready(monkeypatch):
    log = []

    class Barrier(threading.Barrier):
        def wait(self, timeout=None):
            log.append("ready")
            return super().wait(timeout)

    monkeypatch.setattr(threading, "Barrier", Barrier)
    lanes = [Lane(name) for name in "ABC"]
    at_once([(lane, lambda: log.append("begins")) for lane in lanes])
    assert log == ["ready"] * 3 + ["begins"] * 3
    for lane in lanes:
        lane.close()


def test_leader_kills_are_recorded(on_local_disk):
    faults = Deaths(often=True)
    test = CATALOGUE["create-seen"]
    run = on_local_disk(faults).run(test, 0, measure=False)
    assert [event.who for event in run.events].count(None) == faults.count == len(test.program)
    only = Deaths()
    program = (Step(A, opens("x")), KillLeader(), Race((Step(A, reads("x"), "r"),)))
    test = CATALOGUE["own-write"]._replace(program=program)
    run = on_local_disk(only).run(test, 0, measure=False)
    assert [event.description for event in run.events] == ["opens x", LEADER_DIES, "reads x"]
    assert only.count == 1


def test_round_trips_are_differences():
    before = {"Lookup": 2, "KeepAlive": 1}
    after = {"Lookup": 2, "KeepAlive": 3, "Open": 1}
    assert between(before, after) == {"Open": 1}
    assert between(None, after) is None
    assert between(before, None) is None
