"""Tracks and counts down the maintenance windows under one leader.

The state stores the remaining time of each window, not its end. The leader counts down on its
monotonic clock and logs the remainder regularly, so the wall clock is not involved. A failover
lengthens a window by at most ``LOG_EVERY_MS`` plus the time without a leader.
"""

import logging
from collections.abc import Collection

import trio

from ...fs.errors import Code, TideError
from ...fs.log import WarningLimiter
from ..chunks.chunk_manager import ChunkManager
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.entries import SetWindows
from ..state.machine import State
from ..state.tables.servers import maintenance_windows

LOG_EVERY_MS = 5_000
_MS = 10**6

log = logging.getLogger(__name__)


class MaintenanceWindows:
    """The only proposer of ``SetWindows``."""

    def __init__(
        self, state: State, driver: Driver, clock: PauseAwareClock, chunks: ChunkManager
    ) -> None:
        self._state = state
        self._driver = driver
        self._clock = clock
        self._chunks = chunks
        self._logging = trio.Lock()
        self._changed = trio.Event()
        self._once = WarningLimiter(log)
        now_ns = clock.now_ns()
        logged = maintenance_windows(state.tables.kv)
        self._ends_ns = {server: now_ns + left_ms * _MS for server, left_ms in logged.items()}
        chunks.set_maintenance(self._ends_ns)

    def remaining_ms(self) -> dict[int, int]:
        """The remaining time of each server in maintenance."""
        return self._remaining_ms(self._ends_ns)

    def _remaining_ms(self, ends_ns: dict[int, int]) -> dict[int, int]:
        now_ns = self._clock.now_ns()
        left_ms = {server: (end_ns - now_ns) // _MS for server, end_ns in ends_ns.items()}
        return {server: left for server, left in left_ms.items() if left > 0}

    async def set(self, servers: Collection[int], duration_ms: int) -> None:
        """Give servers a window of this length from now; 0 ends their windows."""
        async with self._logging:
            end_ns = self._clock.now_ns() + duration_ms * _MS
            ends_ns = self._ends_ns | dict.fromkeys(servers, end_ns)
            entry = SetWindows(sorted(self._remaining_ms(ends_ns).items()))
            self._state.precheck(entry)
            await self._driver.perform(entry)
            self._ends_ns = {server: ends_ns[server] for server, _ in entry.windows}
            self._chunks.set_maintenance(self._ends_ns)
        self._changed.set()

    async def run(self) -> None:
        """Count down the windows, until cancelled."""
        while True:
            self._changed = trio.Event()
            if not self._ends_ns:
                await self._changed.wait()
                continue
            with trio.move_on_after(min([LOG_EVERY_MS, *self.remaining_ms().values()]) / 1000):
                await self._changed.wait()
            if not self._changed.is_set():
                await self._count_down()

    async def _count_down(self) -> None:
        """Log the remaining times. A window ends on time even if the log has no space for the
        entry."""
        self._chunks.set_maintenance(self.remaining_ms())
        before = set(self._ends_ns)
        try:
            await self.set((), 0)
        except TideError as error:
            if error.code is Code.NOT_LEADER:
                raise
            self._once.warn(error.code.name, "maintenance time cannot be logged: %s", error)
        for server in before - self._ends_ns.keys():
            log.info("the maintenance of server %016x has ended", server)
