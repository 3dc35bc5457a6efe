"""Syncs chunks to stable storage, for fsync(2).

A client must retain data until it is committed, not until it is synced. If every replica of a chunk
loses power in between, the writes since its last sync may be lost. The chunkservers report this
(see SyncChunk), as NFSv3 does with its write verifier (RFC 1813 section 3.3.21). Data that is still
cached is then written again. The loss of other data is reported as an error, once.
"""

import logging
from collections.abc import Awaitable, Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import SYNCS_IN_FLIGHT_MAX
from ...fs.messages.locations import ChunkLocation
from ...fs.quick_lock import QuickLock
from ..cache.intervals import IntervalSet
from ..servers.retry import Retry
from .backend import Backend, chunk_runs, fetch_layout
from .dirty_ranges import UnsyncedChunk
from .file import File
from .layout import PLACEMENT_ERRORS, Slot
from .push import Pusher

log = logging.getLogger(__name__)


class Syncer:
    """Syncs chunks for all files of a mount. The caller holds the file's lock."""

    def __init__(
        self,
        backend: Backend,
        pusher: Pusher,
        acquire_write_lease: Callable[[File], Awaitable[None]],
    ) -> None:
        self._backend = backend
        self._pusher = pusher
        self._acquire_write_lease = acquire_write_lease
        self._limit = QuickLock(SYNCS_IN_FLIGHT_MAX)

    async def sync(self, file: File, retry: Retry | None = None) -> None:
        """Sync all chunks that were written since the last sync. If data becomes dirty again
        (``changes.redone``), the caller must push and sync once more.

        Raises DEVICE_ERROR, once, if a crash of all replicas may have lost data that this client
        wrote and has evicted. ``retry`` is the state of a caller that repeats the push and the
        sync.
        """
        if file.sync_all and file.inline is not True:
            for location in await self._all_locations(file):
                file.writes.unsynced.note_all(location)
        file.sync_all = False
        try:
            await self._sync_chunks(file, retry)
        except BaseException:
            if file.writes.unsynced.was_resent:  # possibly to some replicas only
                self._pusher.grants.abandoned(file)
            raise

    async def _sync_chunks(self, file: File, retry: Retry | None) -> None:
        before = file.writes.changes.redone
        own = self._backend.retry(file)
        while file.writes.unsynced and file.writes.changes.redone == before:
            failures: list[TideError] = []
            chunks = file.writes.unsynced.chunks
            file.writes.unsynced.chunks = {}
            async with trio.open_nursery() as nursery:
                for chunk in chunks.values():
                    nursery.start_soon(self._sync, file, chunk, failures, own)
            for error in map((retry or own).classify, failures):
                if error.code not in PLACEMENT_ERRORS:
                    raise error
            if failures:
                await own.pause(failures[0])
        if not file.writes.unsynced:
            file.writes.unsynced.retained = []

    async def _sync(
        self, file: File, chunk: UnsyncedChunk, failures: list[TideError], retry: Retry
    ) -> None:
        """Sync one chunk, or note the failure and prepare another attempt."""
        ranges = file.writes.unsynced.take_ranges(chunk.location.index)
        try:
            if loss := file.writes.unsynced.lost.get(chunk.location.index):
                raise TideError(Code.OUT_OF_ORDER, loss)
            async with self._limit:
                await self._backend.chunks.sync(chunk.location, chunk.since)
        except TideError as error:
            failures.append(error)
            file.writes.unsynced.put_back(chunk, ranges)
            try:
                await self._repair(file, chunk, error, retry)
            except TideError as second:
                failures.append(second)
        except BaseException:
            file.writes.unsynced.put_back(chunk, ranges)
            raise

    async def _repair(
        self, file: File, chunk: UnsyncedChunk, error: TideError, retry: Retry
    ) -> None:
        """After a replica failed, get a new grant. Committed data is written again only if all
        replicas have lost it, because that write could undo the write of another client."""
        index = chunk.location.index
        unsynced = file.writes.unsynced
        self._pusher.give_up_grant(file, index)
        if error.code is Code.OUT_OF_ORDER:
            unsynced.lost[index] = error.detail or error.code.name
            file.writes.set_once(None)
        is_committed = not (file.has_deferred or index in file.writes.reserved)
        if is_committed and await self._is_replaced(file, chunk):
            unsynced.forget(index)
            return
        await self._acquire_write_lease(file)
        is_dirty = bool(unsynced.ranges_of(index)) and file.writes.once is None
        if (is_dirty or index in unsynced.lost) and not file.unsaved.committed_unsynced(index):
            _forget(file, index)
            return
        session = self._backend.meta.session
        location = await self._pusher.granted(file, index)
        if location is None or location.handle != chunk.location.handle:
            unsynced.forget(index)  # the file has another chunk or a hole at this index
        elif index in unsynced.lost:
            slot = file.layout.writable(index)
            if slot is not None and session == self._backend.meta.session:  # the lease lasts
                await self._write_again(file, slot, retry)
        elif location.fresh:
            unsynced.lost[index] = "no server has the chunk"
        else:
            unsynced.chunks[index] = chunk.at(location)

    async def _write_again(self, file: File, slot: Slot, retry: Retry) -> None:
        """Replace the lost writes to a chunk. Raises DEVICE_ERROR if some are not cached."""
        index = slot.location.index
        unsynced = file.writes.unsynced
        cause = unsynced.lost[index]
        sent = await self._pusher.resend(file, slot, retry)
        if sent is None:
            return
        missing = IntervalSet(file.unsaved.committed_unsynced(index))
        _forget(file, index)
        for start, end in sent:
            missing.remove(start, end)
            unsynced.note(slot.location, start, end)
        if missing:
            detail = (
                f"bytes {next(iter(missing))[0]} to {missing.end} of inode {file.inode} were not"
                f" synced when all servers that had them lost power ({cause})"
            )
            log.warning("%s", detail)
            raise TideError(Code.DEVICE_ERROR, detail)

    async def _is_replaced(self, file: File, chunk: UnsyncedChunk) -> bool:
        """Whether the file has another chunk or a hole in place of this chunk, which means that
        another client has replaced or truncated the data."""
        reply = await fetch_layout(self._backend, file.inode, chunk.location.index, 1)
        self._backend.absorb(reply.attributes)
        return all(location.handle != chunk.location.handle for location in reply.chunks)

    async def _all_locations(self, file: File) -> list[ChunkLocation]:
        locations: list[ChunkLocation] = []
        for first, count in await chunk_runs(self._backend, file):
            reply = await fetch_layout(self._backend, file.inode, first, count)
            locations += reply.chunks
        return locations


def _forget(file: File, index: int) -> None:
    """Stop tracking the writes to a chunk. The caller of ``sync`` repeats the uncommitted ones."""
    if file.writes.unsynced.ranges_of(index) != file.unsaved.committed_unsynced(index):
        file.writes.changes.redone += 1
    file.writes.unsynced.forget(index)
