"""Fast path for a database's typical fsync: one request pushes a little data and syncs it.

It needs no task: the request is sent by the code that reads the kernel's request, and the kernel is
answered by the code that reads the reply. This is only a first attempt at the common case. A flush
(`writer.py`) does any remaining work.
"""

from __future__ import annotations

from ...fs.errors import TideError
from ...fs.limits import CHUNK_BYTES
from ..cache.intervals import Range
from ..servers.chunkserver import Rest
from ..servers.future import Future
from .backend import Backend
from .dirty_ranges import only_batch, write_offsets
from .file import File
from .layout import PLACEMENT_ERRORS, Slot
from .push import Pusher


def start_synced_push(backend: Backend, pusher: Pusher, file: File) -> Future[bool] | None:
    """Push and sync the deferred data of a file, without committing it. The future tells whether
    all data is then on stable storage. Returns None if that needs several requests or must wait.

    The push continues if the caller is cancelled.
    """
    if not _is_ready(backend, file):
        return None
    ranges = only_batch(file.writes.changes.dirty)
    slot = file.layout.writable(ranges[0][0] // CHUNK_BYTES) if ranges else None
    if slot is None or slot.location.fresh:
        return None
    push = _SyncedPush(backend, pusher, file, slot, ranges)
    return push.outcome if push.send() else None


def _is_ready(backend: Backend, file: File) -> bool:
    """Whether only dirty data has to be synced, and it may be written to existing chunks."""
    return (
        file.inline is False
        and not (file.writes.failure or file.lost or file.sync_all or file.writes.reserved)
        and not (file.writes.unsynced.chunks or file.writes.changes.pushing.bytes or file.is_busy)
        and file.writes.held_in == backend.meta.session
        and backend.write_back.may_push(file.inode)
    )


class _SyncedPush:
    """One push with a sync. Like a flush, it holds the file's lock and excludes other pushes."""

    __slots__ = ("_backend", "_file", "_loan", "_pusher", "_ranges", "_slot", "outcome")

    def __init__(
        self, backend: Backend, pusher: Pusher, file: File, slot: Slot, ranges: list[Range]
    ) -> None:
        self.outcome: Future[bool] = Future()
        self._backend = backend
        self._pusher = pusher
        self._file = file
        self._slot = slot
        self._ranges = ranges
        self._loan = file.data.lend(ranges)

    def send(self) -> bool:
        """Send the request. Returns False if nothing was sent."""
        file, ranges = self._file, self._ranges
        file.writes.lock.acquire_nowait()
        file.writes.suspend_pushes()
        for start, end in ranges:
            file.writes.changes.take(start, end)
        offset, also = write_offsets(ranges)
        if self._backend.chunks.start_write(
            self._slot.location, offset, self._loan.buffers, file.locks.fence, also, self._answered
        ):
            return True
        self._end(arrived=False)
        return False

    def _answered(self, rest: Rest | None) -> None:
        if rest is None:
            self._end(arrived=True)
        else:
            self._backend.nursery.start_soon(self._finish, rest)

    async def _finish(self, rest: Rest) -> None:
        """Finish the write in a task. An error is left to the flush, which hits it again if it
        persists."""
        arrived = False
        try:
            await rest()
            arrived = True
        except TideError as error:
            if error.code in PLACEMENT_ERRORS:
                self._pusher.lose(self._file, self._slot)
        finally:
            self._end(arrived=arrived)

    def _end(self, *, arrived: bool) -> None:
        file, changes = self._file, self._file.writes.changes
        if arrived:
            self._loan.give_back()
            current = file.layout.writable(self._slot.location.index)
            arrived = current is self._slot or current is None or current.is_same(self._slot)
        if arrived:
            file.writes.note_written(self._slot.location)
        for start, end in self._ranges:
            (changes.arrived if arrived else changes.failed)(start, end)
        file.writes.resume_pushes()
        file.writes.lock.release()
        self.outcome.resolve(arrived and not changes.dirty.bytes)
