"""The inventory: reads the header of each chunk file once after startup.

This is slow with a cold disk and many chunks, so the server answers requests meanwhile. The chunks
that a request needs are read first, and chunks are reported to the leader as they are read.
"""

import logging
from contextlib import closing

import trio

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.errors import TideError
from ...fs.ids import ChunkHandle
from ...fs.ports.disk import Disk
from . import recovery
from .chunk_format import DATA_START, chunk_path
from .chunk_table import ChunkTable, Entry
from .durability import Checkpointer

log = logging.getLogger(__name__)

READERS = 8


class Inventory:
    """Adds the chunks to the index. ``complete`` is set when all chunks are indexed."""

    def __init__(self, disk: Disk, table: ChunkTable, checkpointer: Checkpointer) -> None:
        self.complete = trio.Event()
        self._disk = disk
        self._table = table
        self._checkpointer = checkpointer
        self._rebuilding = trio.Lock()
        self._rebuilt = 0
        self._crashed = True

    async def run(self, crashed: bool) -> None:
        """Read all headers. ``crashed``: the machine was restarted since the last run."""
        self._crashed = crashed
        handles = iter(sorted(self._table.unindexed))

        async def reader() -> None:
            for handle in handles:
                await self.load(handle)

        async with trio.open_nursery() as nursery:
            for _ in range(READERS):
                nursery.start_soon(reader)
        if self._rebuilt:
            # The headers must record possible losses before the boot id is saved, because the next
            # start then assumes that there was no crash.
            await self._checkpointer.flush(idle_ns=0)
            log.info("chunks with unsynced bytes that were checked: %d", self._rebuilt)
        if crashed:
            await recovery.save_boot_id(self._disk)
        self.complete.set()

    async def load(self, handle: ChunkHandle) -> None:
        """Add a chunk to the index if it exists."""
        if handle not in self._table.unindexed:
            return
        try:
            entry = await self._read_entry(handle)
        except TideError:
            if handle not in self._table.unindexed:
                return  # another task has added it, and it was deleted since
            raise
        if handle not in self._table.unindexed:
            return
        if entry is not None:
            self._table.add(handle, entry)
            return
        async with self._rebuilding:
            if handle in self._table.unindexed:
                changed = await recovery.rebuild_chunk(
                    self._disk, self._table, handle, [], self._crashed
                )
                for directory in sorted(changed):
                    await self._disk.sync_directory(directory)
                self._rebuilt += 1

    async def _read_entry(self, handle: ChunkHandle) -> Entry | None:
        """Return the index entry from the header, or None if the chunk must be rebuilt."""
        with closing(self._disk.open(chunk_path(handle))) as file:
            header = await recovery.header_in(file, handle)
            if header is None or not header.clean:
                return None
            blocks = sum(1 for found in header.sums if found)
            stored_bytes = min(blocks * BLOCK_BYTES, max(file.size() - DATA_START, 0))
            lost = header.version if header.suspect else header.lost
            return Entry(header.version, header.suspect, lost, stored_bytes)
