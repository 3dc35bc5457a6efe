"""The inventory: completes the index after a start, and checks what the index file has said.

A header costs a seek, so the server answers requests meanwhile, and a request has the headers of
its own chunks read first (``load``). Without an index file, the inventory reads every header. With
one, it reads only those of the chunks that were in use, and then compares the directories with the
index at a low rate. The first use of any other chunk verifies its entry; the scrub uses them all.
"""

import logging
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing

import trio

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.errors import TideError
from ...fs.ids import ChunkHandle
from ...fs.ports.disk import Disk
from .chunk_format import DATA_START, DIRECTORIES, chunk_directory, chunk_path, handle_of
from .chunk_table import ChunkTable, IndexedChunk, header_in
from .directories import names_or_replace
from .durability import Checkpointer
from .recovery import Start, rebuild_chunk, save_page_cache_id

READERS = 8
START_WAIT_S = 1.0
"""How long the start waits for the inventory, which then continues beside the requests."""
DIRECTORY_PAUSE_S = 0.25
"""Listing a large directory blocks the server for many seeks."""

log = logging.getLogger(__name__)


class Inventory:
    """``complete`` is set when all chunks are indexed. ``on_corrected`` is called for a chunk about
    which the index file was wrong, because its file was changed or damaged while the server was
    down."""

    def __init__(
        self,
        disk: Disk,
        table: ChunkTable,
        checkpointer: Checkpointer,
        on_corrected: Callable[[int], None],
    ) -> None:
        self.complete = trio.Event()
        self._disk = disk
        self._table = table
        self._checkpointer = checkpointer
        self._on_corrected = on_corrected
        self._rebuilding = trio.Lock()
        self._rebuilt = 0
        self._crashed = True
        self._pause_s = 0.0

    async def start(self, nursery: trio.Nursery, found: Start) -> None:
        """Run in ``nursery``. Return when the inventory has ended, or after START_WAIT_S."""
        self._crashed, ended = found.watermark is None, trio.Event()

        async def run() -> None:
            await self._index_all()
            if found.has_index:
                await self._compare_directories()
            ended.set()

        nursery.start_soon(run)
        with trio.move_on_after(START_WAIT_S):
            await ended.wait()
        self._pause_s = DIRECTORY_PAUSE_S

    async def _index_all(self) -> None:
        handles = iter(sorted(self._table.unindexed))

        async def reader() -> None:
            for handle in handles:
                await self.load(handle)

        async with trio.open_nursery() as nursery:
            for _ in range(READERS):
                nursery.start_soon(reader)
        if self._rebuilt:
            # The headers must record possible losses before the id is saved, because the next
            # start then assumes that there was no crash.
            await self._checkpointer.flush(idle_ns=0)
            log.info("chunks with unsynced bytes that were checked: %d", self._rebuilt)
        if self._crashed:
            await save_page_cache_id(self._disk)
        self.complete.set()

    async def _compare_directories(self) -> None:
        """Find the chunk files that have appeared or disappeared while the server was down."""
        expected = defaultdict[int, set[ChunkHandle]](set)
        for handle in self._table.unverified:
            expected[handle % DIRECTORIES].add(handle)
        for number in range(DIRECTORIES):
            await trio.sleep(self._pause_s)
            names = await names_or_replace(self._disk, chunk_directory(number))
            listed = {handle for handle in map(handle_of, names) if handle is not None}
            differing = listed.symmetric_difference(expected.pop(number, ()))
            for handle in sorted(differing):
                if handle in self._table.unverified:
                    await self.load(handle)
                elif self._is_stray(handle):
                    await self._correct(handle)

    def _is_stray(self, handle: ChunkHandle) -> bool:
        table = self._table
        known = table.index, table.unindexed, table.installing, self._checkpointer.pinned
        return not any(handle in handles for handles in known) and not table.files.is_missing(
            handle
        )

    async def load(self, handle: ChunkHandle) -> bool:
        """Read the header of a chunk, unless that was done since the start. Returns whether this
        call has found the index file wrong."""
        table = self._table
        if handle in table.unindexed:
            await self._index(handle, self._crashed)
        elif handle in table.unverified:
            entry = await self._read_entry(handle)
            if handle not in table.unverified:
                return False  # another task has verified or deleted it
            if entry is not None and entry.agrees_with(table.index[handle]):
                table.add(handle, entry)
            else:
                await self._correct(handle)
                return True
        return False

    async def _correct(self, handle: ChunkHandle) -> None:
        table = self._table
        was_indexed = handle in table.index
        table.unindex(handle)
        try:
            await self._index(handle, crashed=True)  # the history of the file is unknown
        finally:
            # Otherwise the index was right: a power loss has left the file of a new chunk.
            if was_indexed or handle in table.index or handle in table.unindexed:
                log.warning("chunk %016x: its file differs from the index", handle)
                self._on_corrected(handle)

    async def _index(self, handle: ChunkHandle, crashed: bool) -> None:
        entry = await self._read_entry(handle)
        if handle not in self._table.unindexed:
            return
        if entry is not None:
            self._table.add(handle, entry)
            return
        async with self._rebuilding:
            if handle in self._table.unindexed:
                watermark = None if crashed else 0
                changed = await rebuild_chunk(self._disk, self._table, handle, [], watermark)
                for directory in sorted(changed):
                    await self._disk.sync_directory(directory)
                self._rebuilt += 1

    async def _read_entry(self, handle: ChunkHandle) -> IndexedChunk | None:
        """Return the index entry from the header, or None if the chunk must be rebuilt."""
        if self._table.files.is_missing(handle):
            return None
        try:
            with closing(self._disk.open(chunk_path(handle))) as file:
                header = await header_in(file, handle)
                file_bytes = file.size()
        except TideError:
            if handle in self._table.unindexed or handle in self._table.unverified:
                raise
            return None  # another task has read it, and it was deleted since
        if header is None or not header.clean:
            return None
        blocks = sum(1 for found in header.sums if found)
        stored_bytes = min(blocks * BLOCK_BYTES, max(file_bytes - DATA_START, 0))
        lost = header.version if header.suspect else header.lost
        all_synced = header.suspect and header.all_synced
        return IndexedChunk(header.version, header.suspect, lost, stored_bytes, all_synced)
