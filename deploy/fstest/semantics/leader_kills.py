"""Kills the leader between the steps of litmus tests."""

import trio

from ..testbed.effects import leader_killed
from ..testbed.health import Health
from ..testbed.janitor import Janitor
from ..testbed.time_source import now_s

KILL_EVERY_S = 4
"""The minimum time between two kills, so that some steps run against a healthy group."""


class LeaderKills:
    """Kills the leader for the thread of a test. A task in ``nursery`` restarts the server, so the
    next step may run during an election. That task raises all errors. Without ``often``, only the
    steps that say so kill the leader."""

    def __init__(
        self, health: Health, janitor: Janitor, nursery: trio.Nursery, *, often: bool = True
    ) -> None:
        self._often = often
        self.count = 0
        self._health = health
        self._janitor = janitor
        self._nursery = nursery
        self._token = trio.lowlevel.current_trio_token()
        self._turn = trio.Semaphore(1)
        self._last_s = now_s()

    def maybe_inject(self) -> bool:
        """Kill the leader if KILL_EVERY_S has passed since the last kill. Returns whether it was
        killed."""
        if not self._often or now_s() - self._last_s < KILL_EVERY_S:
            return False
        self.kill_leader()
        return True

    def kill_leader(self) -> None:
        """Kill the leader, once the previous one runs again."""
        trio.from_thread.run(self._request, trio_token=self._token)
        self._last_s = now_s()

    async def _request(self) -> None:
        killed = trio.Event()
        self._nursery.start_soon(self._kill, killed)
        await killed.wait()

    async def _kill(self, killed: trio.Event) -> None:
        await self._turn.acquire()
        with trio.CancelScope() as scope:
            async with leader_killed(self._health, self._janitor):
                scope.shield = True  # the removal of the test files may need the server
                self.count += 1
                killed.set()
        self._turn.release()
