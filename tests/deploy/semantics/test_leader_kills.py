"""Periodic leader kills: their frequency, and a killed server that fails to restart."""

from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.deploy.fstest.semantics import leader_kills
from tidefs.deploy.fstest.semantics.leader_kills import KILL_EVERY_S, LeaderKills
from tidefs.deploy.terminal.exits import Exit, Failure


class Leader:
    """A leader that restarts, or raises ``error``, once ``may_start`` is set."""

    def __init__(self, monkeypatch, error=None):
        self.log, self.error, self.may_start = [], error, trio.Event()
        monkeypatch.setattr(leader_kills, "leader_killed", self.killed)

    @asynccontextmanager
    async def killed(self, health, janitor):
        self.log.append("killed")
        yield
        await self.may_start.wait()
        if self.error:
            raise self.error
        self.log.append("started")


async def test_the_leader_is_killed_and_restarted_despite_an_interruption(monkeypatch):
    leader = Leader(monkeypatch)
    async with trio.open_nursery() as nursery:
        await trio.to_thread.run_sync(LeaderKills(None, None, nursery).kill_leader)
        assert leader.log == ["killed"]
        nursery.cancel_scope.cancel()
        leader.may_start.set()
    assert leader.log == ["killed", "started"]


async def test_kills_are_periodic(monkeypatch, nursery):
    Leader(monkeypatch).may_start.set()
    times_s = [0]
    monkeypatch.setattr(leader_kills, "now_s", lambda: times_s[-1])
    kills = LeaderKills(None, None, nursery)
    for periods, is_due in (0, False), (1, True), (1, False), (2, True):
        times_s.append(periods * KILL_EVERY_S)
        assert await trio.to_thread.run_sync(kills.maybe_inject) == is_due
    assert kills.count == 2


async def test_a_failed_restart_is_reported(monkeypatch):
    leader = Leader(monkeypatch, Failure(Exit.FAILURE, "meta-1 did not start"))

    async def kill_twice():
        async with trio.open_nursery() as nursery:
            kills = LeaderKills(None, None, nursery)
            for _ in range(2):
                await trio.to_thread.run_sync(kills.kill_leader, abandon_on_cancel=True)
                leader.may_start.set()

    with pytest.raises(ExceptionGroup) as caught:
        await kill_twice()
    assert caught.value.exceptions == (leader.error,)
    assert leader.log == ["killed"], "and nobody else is killed"
