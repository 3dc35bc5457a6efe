"""Recovery, which takes the same steps after a clean stop, a kill and a machine crash.

A chunk is rebuilt if it has journal records, or if its header shows that it may have had unsynced
data. The data of the records is rewritten. Blocks without a valid checksum get a new checksum for
their current content. The chunk then gets an ordinary checkpoint.
"""

import logging
from contextlib import closing
from typing import NamedTuple

import trio

from ...fs.chunk_blocks import BLOCK_BYTES, block_sum, blocks_below
from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle
from ...fs.ports.disk import Disk, File, page_cache_id
from ...fs.ports.replace_file import replace_file
from .chunk import Chunk
from .chunk_format import (
    CHUNKS,
    DAMAGED,
    DATA_START,
    HEADER_MAX_BYTES,
    INCOMING,
    Header,
    chunk_directory,
    chunk_path,
    handle_of,
    is_zero,
    unpack_header,
)
from .chunk_table import ChunkTable
from .durability import Checkpointer
from .index_file import IndexFile
from .journal import Journal
from .journal_format import Kind, Record
from .journal_replay import Damaged, Deleted, Rebuilt, Truncate, rebuild

BOOT = "boot"
REBUILT_AT_ONCE = 64

log = logging.getLogger(__name__)


class Start(NamedTuple):
    """The state that recovery finds at startup."""

    records: dict[int, list[Record]]  # the records of the journal by chunk
    crashed: bool  # unsynced writes of the last run may be lost
    has_index: bool  # the chunks are known from the index file, and not from the directories


async def load(disk: Disk, table: ChunkTable, journal: Journal, index_file: IndexFile) -> Start:
    """Read the journal, and the index file or else the names of all chunk files."""
    history = await journal.read()
    if history.torn:
        log.info("the end of the journal was never synced, and was truncated")
    records: dict[int, list[Record]] = {}
    for record in history.records:
        if record.kind is not Kind.TRIM:
            records.setdefault(record.handle, []).append(record)
    if has_index := await index_file.load():
        for handle in {record.handle for record in history.records if record.handle}:
            table.unindex(ChunkHandle(handle))
    else:
        await _list_chunks(disk, table)
    _clear_staged(disk)
    return Start(records, await _machine_crashed(disk), has_index)


async def _list_chunks(disk: Disk, table: ChunkTable) -> None:
    for directory in disk.names(CHUNKS):
        handles = map(handle_of, disk.names(f"{CHUNKS}/{directory}"))
        table.unindexed.update(handle for handle in handles if handle is not None)
        await trio.lowlevel.checkpoint()


def _clear_staged(disk: Disk) -> None:
    for name in disk.names(INCOMING):
        disk.remove(f"{INCOMING}/{name}")


async def _machine_crashed(disk: Disk) -> bool:
    """Whether the machine has rebooted since ``save_page_cache_id``, or the disk was mounted again.
    True if that is unknown."""
    if not page_cache_id(disk) or not disk.exists(BOOT):
        return True
    file = disk.open(BOOT)
    found = await file.read(0, file.size())
    file.close()
    return found != page_cache_id(disk).encode()


async def save_page_cache_id(disk: Disk) -> None:
    """Store the id from which the next start can tell that no unsynced write was lost."""
    try:
        await replace_file(disk, BOOT, [page_cache_id(disk).encode()])
    except TideError as error:
        if error.code is not Code.NO_SPACE:
            raise
        log.warning("`%s` cannot be saved, so the next start assumes a crash: %s", BOOT, error)


async def rebuild_journaled(
    disk: Disk, table: ChunkTable, checkpointer: Checkpointer, found: Start
) -> None:
    """Rebuild every chunk that has records in the journal."""
    for handle, records in found.records.items():
        checkpointer.pinned[handle] = records[0].sequence
    directories: set[str] = set()
    for number, handle in enumerate(sorted(found.records), 1):
        records = found.records[handle]
        directories |= await rebuild_chunk(disk, table, ChunkHandle(handle), records, found.crashed)
        if number % REBUILT_AT_ONCE == 0:
            await checkpointer.flush(idle_ns=0)
    for directory in sorted(directories):
        await disk.sync_directory(directory)
    checkpointer.pinned.clear()
    await checkpointer.checkpoint_all()
    if found.records:
        log.info(
            "chunks that were in use when the %s: %d",
            "machine crashed" if found.crashed else "server ended",
            len(found.records),
        )


async def rebuild_chunk(
    disk: Disk, table: ChunkTable, handle: ChunkHandle, records: list[Record], crashed: bool
) -> set[str]:
    """Rebuild a chunk from its file and its ``records``; a checkpoint must follow.

    Returns the directories that must be synced.
    """
    outcome = rebuild(handle, await _read_header(disk, handle), records)
    if isinstance(outcome, Rebuilt):
        await _apply(table, handle, outcome, records, crashed)
        return set()
    if records and isinstance(outcome, Damaged) and table.files.is_missing(handle):
        log.error("chunk %016x is lost: its file %s is missing", handle, chunk_path(handle))
    directories = await _remove_or_quarantine(disk, handle, outcome)
    table.unindexed.discard(handle)
    table.unsaved[handle] = None
    return directories


async def _read_header(disk: Disk, handle: ChunkHandle) -> Header | None:
    if not disk.exists(chunk_path(handle)):
        return None
    with closing(disk.open(chunk_path(handle))) as file:
        return await header_in(file, handle)


async def header_in(file: File, handle: ChunkHandle) -> Header | None:
    """Return the header of a chunk file, or None if it is damaged or unreadable."""
    header = unpack_header(await _read_beginning(file) or b"")
    return header if header is not None and header.handle == handle else None


async def _read_beginning(file: File) -> bytes | None:
    try:
        return await file.read(0, HEADER_MAX_BYTES)
    except TideError as error:
        log.error("%s", error)
        return None


async def _apply(
    table: ChunkTable,
    handle: ChunkHandle,
    rebuilt: Rebuilt,
    records: list[Record],
    crashed: bool,
) -> None:
    chunk = Chunk(handle, rebuilt.version, rebuilt.sums)
    with table.files.using(handle, create=True) as file:
        for action in rebuilt.actions:
            if not isinstance(action, Truncate):
                file.write(DATA_START + action.offset, [action.data])
            elif file.size() > DATA_START + action.offset:
                file.truncate(DATA_START + action.offset)
        chunk.measure(file)
        await _checksum_unverified(chunk, file, rebuilt)
        chunk.end = rebuilt.end
        chunk.lost = rebuilt.lost
        chunk.suspect = rebuilt.suspect or (crashed and rebuilt.dirty)
        chunk.metadata_unsynced = True
        chunk.dirty_mark = 0
        chunk.floor = rebuilt.floor
        for record in records:
            chunk.record_appended(record.sequence)
        table.activate(chunk)


async def _checksum_unverified(chunk: Chunk, file: File, rebuilt: Rebuilt) -> None:
    """Give new checksums to the blocks without a valid one, and write the blocks again.

    After a failed sync they may exist in the page cache only, marked clean.
    """
    doubtful = set(rebuilt.unverified)
    if rebuilt.dirty:
        doubtful.update(
            block for block in range(blocks_below(chunk.length)) if not chunk.sum_at(block)
        )
    for block in sorted(doubtful):
        content = await file.read(DATA_START + block * BLOCK_BYTES, BLOCK_BYTES)
        if not is_zero(content):
            file.write(DATA_START + block * BLOCK_BYTES, [content])
        chunk.add_unsynced_block(block, 0 if is_zero(content) else block_sum(content), len(content))


async def _remove_or_quarantine(
    disk: Disk, handle: ChunkHandle, outcome: Deleted | Damaged
) -> set[str]:
    """Remove the file of a deleted chunk; move a damaged one to the directory ``damaged``.

    Returns the directories that have changed. A file that never had a header and has no records was
    created just before a crash: no write to it was acknowledged.
    """
    path = chunk_path(handle)
    if not disk.exists(path):
        return {chunk_directory(handle)}
    with closing(disk.open(path)) as file:
        beginning = await _read_beginning(file)
        begun = file.size() <= DATA_START or (beginning is not None and not any(beginning))
    if isinstance(outcome, Deleted) or begun:
        disk.remove(path)
        return {chunk_directory(handle)}
    disk.make_directory(DAMAGED)
    disk.rename(path, f"{DAMAGED}/{handle:016x}")
    log.error("chunk %016x: the header of its file is damaged; moved it to %s", handle, DAMAGED)
    return {chunk_directory(handle), DAMAGED}
