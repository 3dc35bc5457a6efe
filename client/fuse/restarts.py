"""Pins the inodes that a call finds when Linux restarts it after ESTALE.

A call by path is several requests, and another mount can replace the name between the lookup and
the open. Linux then restarts the call only once (fs/namei.c, ``retry_estale``). So the lookups of
the second attempt pin their inodes on the leader, as an open does.
"""

from collections.abc import Callable

import trio

from ...fs.limits import LOOKUP_PIN_MS, LOOKUP_PINS_MAX
from .protocol.opcodes import Opcode
from .protocol.requests import OPCODE, PID, Header

_RESOLVING = (Opcode.LOOKUP, Opcode.GETATTR, Opcode.GETXATTR, Opcode.READLINK)
"""The requests that may be followed by further requests of the same call."""
_CHECKS = 20


class Restart:
    """The second attempt of a call. ``unpins`` has the functions that release its inodes."""

    def __init__(self) -> None:
        self.unpins: list[Callable[[], None]] = []
        self.scope = trio.CancelScope()


class Restarts:
    """The threads that were sent ESTALE, until their call has ended."""

    def __init__(self) -> None:
        self.by_thread: dict[int, Restart] = {}

    def begin(self, thread: int, nursery: trio.Nursery, waiting: Callable[[], set[int]]) -> None:
        """``waiting`` returns the threads with unanswered requests."""
        restart = self.by_thread[thread] = Restart()
        nursery.start_soon(self._end, thread, restart, waiting)

    def pins(self, thread: int) -> bool:
        """Whether a lookup by this thread must pin its inode."""
        restart = self.by_thread.get(thread)
        return restart is not None and len(restart.unpins) < LOOKUP_PINS_MAX

    def pinned(self, thread: int, unpin: Callable[[], None]) -> None:
        if thread in self.by_thread:
            self.by_thread[thread].unpins.append(unpin)
        else:
            unpin()

    def answered(self, header: Header) -> None:
        """End a restart with the last request of its call. Id 0 may stand for several threads."""
        if header[PID] and header[PID] in self.by_thread and header[OPCODE] not in _RESOLVING:
            self.by_thread.pop(header[PID]).scope.cancel()

    async def _end(self, thread: int, restart: Restart, waiting: Callable[[], set[int]]) -> None:
        """No request marks the end of a stat(2), so a restart also ends after a time."""
        with restart.scope:
            checks = 0
            while checks < _CHECKS:
                await trio.sleep(LOOKUP_PIN_MS / _CHECKS / 1000)
                checks += thread not in waiting() or len(restart.unpins) >= LOOKUP_PINS_MAX
        if self.by_thread.get(thread) is restart:
            del self.by_thread[thread]
        for unpin in restart.unpins:
            unpin()
