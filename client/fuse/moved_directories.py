"""Delays the lookup of a directory that another mount has moved, until the kernel can move it too.

The kernel has one dentry for a directory. If a lookup finds the directory below another parent, the
kernel moves that dentry. It needs the mount's rename lock and the lock of the old parent for that,
and fails with ESTALE if either is held (fs/dcache.c, ``__d_unalias``). Linux restarts the call
only once, and a rename holds its locks until the servers have answered.

So the reply waits while those locks appear to be held. The wait is bounded, because their holder
may be waiting for the directory that the lookup holds.
"""

import msgspec
import trio

from ...fs.limits import KERNEL_MOVE_POLL_MS
from .barriers import DirectoryBarriers
from .callers import is_renaming, wait_scheduled
from .dispatch import MS_PER_S, Dispatcher

ATTEMPTS = 2
"""The number of lookups that are delayed after a move: those of a call and of its restart."""
MOVES_MAX = 4_096
"""The number of moved directories that are tracked."""


class _Move(msgspec.Struct):
    """The parents below which the kernel may still have a directory."""

    parents: set[int] = msgspec.field(default_factory=set)
    attempts: int = ATTEMPTS


class MovedDirectories:
    """The parent with which the kernel last received each directory of one mode."""

    def __init__(self, dispatcher: Dispatcher, barriers: DirectoryBarriers | None) -> None:
        self._dispatcher = dispatcher
        self._barriers = barriers
        self._parents: dict[int, int] = {}
        self._moves: dict[int, _Move] = {}

    def note(self, parent: int, directory: int) -> bool:
        """Record that the kernel receives a directory. Returns whether it may have to move it."""
        old = self._parents.setdefault(directory, parent)
        if old != parent:
            self._parents[directory] = parent
            move = self._moves.setdefault(directory, _Move())
            move.parents = (move.parents | {old}) - {parent}
            move.attempts = ATTEMPTS
            if len(self._moves) > MOVES_MAX:
                oldest = next(iter(self._moves))
                del self._moves[oldest], self._parents[oldest]
        return directory in self._moves

    def forget(self, directory: int) -> None:
        """Handle FORGET. A moved directory remains tracked: the kernel also sends FORGET for an
        entry that it could not use (fs/fuse/readdir.c, ``fuse_force_forget``)."""
        if directory not in self._moves:
            self._parents.pop(directory, None)

    def is_blocked(self, directory: int, thread: int) -> bool:
        """Whether another thread appears to hold a lock that the move of a directory needs."""
        move = self._moves.get(directory)
        return move is not None and (
            any(map(self._dispatcher.may_hold, move.parents))
            or (self._barriers is not None and any(map(self._barriers.is_expiring, move.parents)))
            or any(map(is_renaming, self._dispatcher.recent_threads() - {thread}))
        )

    async def wait(self, directory: int, thread: int) -> None:
        """Wait until the move of a directory is not blocked. A thread that has its reply still
        holds its locks until it has processed the reply."""
        while True:
            others = self._dispatcher.recent_threads() - {thread}
            if self.is_blocked(directory, thread):
                await trio.sleep(KERNEL_MOVE_POLL_MS / MS_PER_S)
            for other in others:
                await wait_scheduled(other)
            if not self.is_blocked(directory, thread):
                return

    def attempted(self, directory: int) -> None:
        """Record a reply that lets the kernel move a directory."""
        move = self._moves.get(directory)
        if move is not None:
            move.attempts -= 1
            if not move.attempts:
                del self._moves[directory]
