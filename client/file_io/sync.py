"""Syncs chunks to stable storage, for fsync(2).

A client must retain data until it is committed, not until it is synced. If every replica of a chunk
loses power in between, the writes since its last sync may be lost. The chunkservers report this
(see SyncChunk), as NFSv3 does with its write verifier (RFC 1813 section 3.3.21). Data that is still
cached is then written again. Only evicted data is lost, and that is reported as an error, once.
"""

import logging
from collections.abc import Awaitable, Callable

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import PUSHES_IN_FLIGHT_MAX
from ...fs.messages.locations import ChunkLocation
from ...fs.quick_lock import QuickLock
from ..cache.intervals import Range
from ..servers.retry import Retry
from .backend import Backend, chunk_runs, fetch_layout
from .dirty_ranges import UnsyncedChunk
from .file import File
from .layout import PLACEMENT_ERRORS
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
        self._limit = QuickLock(PUSHES_IN_FLIGHT_MAX)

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
        before = file.writes.changes.redone
        own = self._backend.retry()
        while file.writes.unsynced and file.writes.changes.redone == before:
            failures: list[TideError] = []
            chunks, file.writes.unsynced.chunks = file.writes.unsynced.chunks, {}
            async with trio.open_nursery() as nursery:
                for chunk in chunks.values():
                    nursery.start_soon(self._sync, file, chunk, failures)
            for error in map((retry or own).classify, failures):
                if error.code not in PLACEMENT_ERRORS:
                    raise error
            if failures:
                await own.pause(failures[0])
        if not file.writes.unsynced:
            file.writes.unsynced.retained = []

    async def _sync(self, file: File, chunk: UnsyncedChunk, failures: list[TideError]) -> None:
        """Sync one chunk, or note the failure and prepare another attempt."""
        ranges = file.writes.unsynced.take_ranges(chunk.location.index)
        try:
            async with self._limit:
                await self._backend.chunks.sync(chunk.location, chunk.since)
        except TideError as error:
            failures.append(error)
            file.writes.unsynced.put_back(chunk, ranges)
            try:
                await self._repair(file, chunk, error)
            except TideError as second:
                failures.append(second)
        except BaseException:
            file.writes.unsynced.put_back(chunk, ranges)
            raise

    async def _repair(self, file: File, chunk: UnsyncedChunk, error: TideError) -> None:
        """After a replica failed or lost data, rewrite the cached data under a new grant."""
        index = chunk.location.index
        slot = file.layout.writable(index)
        if slot is not None:
            self._pusher.lose(file, slot)
        else:
            self._pusher.redo(file, index)
        is_committed = not (file.has_deferred or index in file.writes.reserved)
        if is_committed and await self._is_replaced(file, chunk):
            file.writes.unsynced.forget(index)
            return
        # A rewrite is a change like any other, and needs the write lease.
        await self._acquire_write_lease(file)
        is_lost = error.code is Code.OUT_OF_ORDER
        if is_lost:
            file.restore_unsynced(index)
            file.writes.set_once(None)
        # Unless the data is lost, a rewrite is optional, and could undo another client's write.
        rewrites = is_lost or not (file.writes.unsynced.retained or file.writes.once)
        if rewrites and file.writes.unsynced.ranges_of(index) and file.write_again(index):
            file.writes.unsynced.chunks.pop(index, None)
            return
        if is_lost:
            _report_lost(file, index, error)
            return  # the lost data was truncated, or written by another client
        location = await self._pusher.granted(file, index)
        if location is None or location.handle != chunk.location.handle:
            # The file has another chunk or a hole at this index, so this chunk was truncated.
            file.writes.unsynced.forget(index)
        elif location.fresh:
            _report_lost(file, index, error)
        else:
            file.writes.unsynced.chunks[index] = chunk.at(location)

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


def _report_lost(file: File, index: int, error: TideError) -> None:
    """Stop syncing a chunk. Raises DEVICE_ERROR if all replicas lost data that is not cached."""
    file.writes.unsynced.chunks.pop(index, None)
    lost: list[Range] = file.writes.unsynced.take_ranges(index)
    if lost:
        start, end = lost[0][0], lost[-1][1]
        detail = (
            f"bytes {start} to {end} of inode {file.inode} were not synced when all servers that"
            f" had them lost power ({error.detail})"
        )
        log.warning("%s", detail)
        raise TideError(Code.DEVICE_ERROR, detail)
