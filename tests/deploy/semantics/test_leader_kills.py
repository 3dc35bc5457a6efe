"""Periodic leader kills: their frequency, and a killed server that fails to restart."""

import contextlib
import subprocess

import pytest
from tidefs.deploy.exits import Exit, Failure
from tidefs.deploy.fstest.semantics import leader_kills
from tidefs.deploy.fstest.semantics.leader_kills import KILL_EVERY_MS, LeaderKills


class Clock:
    """A clock that advances only when the test sets ``now_ms``."""

    now_ms = 0

    def monotonic_ns(self):
        return self.now_ms * 1_000_000


class NoCluster:
    """A stub cluster whose leader is an arbitrary process."""

    directory = "/nowhere"


@pytest.fixture
def victim():
    process = subprocess.Popen(["sleep", "1000"])
    yield process
    process.kill()
    process.wait()


@pytest.fixture
def kills(monkeypatch, victim):
    """LeaderKills for a cluster of one process; ``started`` lists the restarted servers."""
    made = LeaderKills(NoCluster(), Clock(), lambda text: None)
    made.started = []
    monkeypatch.setattr(made, "_leader", lambda: ("meta-1", victim.pid))
    monkeypatch.setattr(leader_kills, "locked", lambda directory, echo: contextlib.nullcontext())

    class Opened:
        def start(self, echo, only):
            made.started += only

    monkeypatch.setattr(leader_kills, "open_cluster", lambda directory: Opened())
    return made


def test_the_leader_is_killed_and_restarted(kills, victim):
    kills.kill_leader()
    assert victim.wait() == -9
    kills.wait()
    assert kills.started == ["meta-1"]
    assert kills.count == 1


def test_kills_are_periodic(kills, victim):
    assert not kills.maybe_inject()
    kills._clock.now_ms = KILL_EVERY_MS
    assert kills.maybe_inject()
    assert not kills.maybe_inject(), "not soon again"
    kills._clock.now_ms = 2 * KILL_EVERY_MS
    assert kills.maybe_inject()
    kills.wait()
    assert kills.count == 2


def test_a_failed_restart_is_reported(kills, monkeypatch):
    def fail(directory):
        raise Failure(Exit.FAILURE, "meta-1 did not start")

    monkeypatch.setattr(leader_kills, "open_cluster", fail)
    kills.kill_leader()
    with pytest.raises(Failure, match="did not start"):
        kills.wait()
    with pytest.raises(Failure, match="did not start"):
        kills.kill_leader()
    assert kills.count == 1, "and nobody else is killed"
