"""Lets fsync(2) wait until the logged changes of its file have arrived on the servers.

A mount also logs changes while the servers answer: on a slow link, behind a backlog, or beside a
blocked change. The user has not asked for that, so fsync(2) still means what it does on a connected
mount. The wait ends early if the mount becomes disconnected, or the user orders a state. It also
omits a change that is held back only because another volume has no space on the servers.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from ....fs.errors import Code, TideError
from ....fs.ports.clock import Clock
from ..tree.records import inodes_of, request_of
from .connection import Connection
from .connectivity import NS_PER_MS, Connectivity, Order
from .mount_parts import MountParts
from .offline_log import Barrier, OfflineLog
from .phases import ConnectionPhase


@dataclass(eq=False)
class _Waiter:
    inode: int
    barrier: Barrier
    refusal: str | None = None


class Arrivals:
    """The waiting calls of one mount."""

    def __init__(
        self,
        changes: OfflineLog,
        connectivity: Connectivity,
        connection: Connection,
        clock: Clock,
        mount: Callable[[], MountParts],
    ) -> None:
        self._log = changes
        self._connectivity = connectivity
        self._connection = connection
        self._clock = clock
        self._mount = mount
        self._waiters: list[_Waiter] = []

    @property
    def awaited_until(self) -> int:
        """A call waits for the changes below this number."""
        return max((waiter.barrier.end for waiter in self._waiters), default=0)

    async def wait(self, inode: int, timeout_ms: int | None) -> None:
        """Wait for the present changes of an inode, or of a directory's entries. Raises TideError
        if they wait for space or are refused, or if no change is sent for ``timeout_ms``."""
        waiter = _Waiter(inode, self._log.barrier())
        self._waiters.append(waiter)
        self._connection.wake_sender()
        sent, progress_ns = self._log.done_count, self._clock.monotonic_ns()
        try:
            while self._are_servers_wanted() and self._must_wait(waiter):
                now_ns = self._clock.monotonic_ns()
                if sent != self._log.done_count:
                    sent, progress_ns = self._log.done_count, now_ns
                if timeout_ms is not None and now_ns - progress_ns > timeout_ms * NS_PER_MS:
                    raise TideError(Code.TIMED_OUT, "the change is still in the offline log")
                await self._connection.wait_for_decision()
        finally:
            self._waiters.remove(waiter)
        if waiter.refusal is not None:
            raise TideError(Code.DEVICE_ERROR, waiter.refusal)

    async def wait_for_all(self) -> bool:
        """Have all present changes sent, with a time limit. Return whether they have left the
        log."""
        waiter = _Waiter(0, self._log.barrier())
        self._waiters.append(waiter)
        self._connection.wake_sender()
        try:
            await self._connection.wait_for_barrier(waiter.barrier)
        finally:
            self._waiters.remove(waiter)
        return self._log.first() >= waiter.barrier.end

    def refused(self, numbers: Iterable[int], detail: str) -> None:
        """Record that the servers have refused changes, before those leave the log."""
        for number in numbers if self._waiters else ():
            for waiter in self._waiters:
                if self._concerns(number, waiter):
                    waiter.refusal = detail

    def _are_servers_wanted(self) -> bool:
        is_disconnected = self._connectivity.phase is ConnectionPhase.DISCONNECTED
        return self._connectivity.order is Order.NONE and not is_disconnected

    def _must_wait(self, waiter: _Waiter) -> bool:
        """Raises the servers' refusal for lack of space, because only a user can end that wait. A
        change that another volume holds back stays on the local disk, as when disconnected."""
        if not self._log.touches(waiter.inode):
            return False
        mount = self._mount()
        blocked = [number for number in mount.blocked_changes() if self._concerns(number, waiter)]
        if blocked and (error := mount.lack_of_space(min(blocked))):
            if mount.is_in_paused_volume(min(blocked)):
                detail = "the servers have no space for the change, which stays in the offline log"
                raise TideError(error.code, detail)
            blocked = []
        return bool(blocked) or not self._connection.has_sent(waiter.barrier)

    def _concerns(self, number: int, waiter: _Waiter) -> bool:
        if number >= waiter.barrier.end or not self._log.has(number):
            return False
        change = self._log.change(number)
        return waiter.inode in inodes_of(change, request_of(change))
