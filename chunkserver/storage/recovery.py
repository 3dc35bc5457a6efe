"""Recovery, which takes the same steps after a clean stop, a kill and a machine crash.

A chunk is rebuilt if it has journal records, or if its header shows that it may have had unsynced
data. The data of the records is rewritten. Blocks without a valid checksum get a new checksum for
their current content. The chunk then gets an ordinary checkpoint.

A rebuilt chunk is *suspect* unless all its unsynced data is proved to be there. After a kill, the
watermark proves that for the journal, and the checksums in the journal prove it for the chunk file.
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
from .chunk import Chunk, DamagedError
from .chunk_format import (
    DAMAGED,
    DATA_START,
    DIRECTORIES,
    Header,
    chunk_directory,
    chunk_path,
    handle_of,
    is_zero,
    spans,
)
from .chunk_table import ChunkTable, header_in, read_beginning
from .directories import names_or_replace, prepare, set_aside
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
    watermark: int | None  # None: unsynced writes of the last run may be lost, as in a crash
    has_index: bool  # the chunks are known from the index file, and not from the directories


async def load(disk: Disk, table: ChunkTable, journal: Journal, index_file: IndexFile) -> Start:
    """Read the journal, and the index file or else the names of all chunk files."""
    history = await journal.read()
    watermark = await _intact_up_to(disk, journal)
    await prepare(disk)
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
    return Start(records, watermark, has_index)


async def _list_chunks(disk: Disk, table: ChunkTable) -> None:
    for number in range(DIRECTORIES):
        handles = map(handle_of, await names_or_replace(disk, chunk_directory(number)))
        table.unindexed.update(handle for handle in handles if handle is not None)
        await trio.lowlevel.checkpoint()


async def _intact_up_to(disk: Disk, journal: Journal) -> int | None:
    """Return the watermark, or None if the journal may have lost unsynced records."""
    watermark = journal.watermark.open(journal.dead - 1)
    if not await _machine_crashed(disk):
        if watermark is not None and watermark <= journal.last:
            return watermark
        log.warning("the end of the journal may be lost, which counts as a power loss")
        disk.remove(BOOT)  # if this recovery is interrupted, the next must know that too
    journal.watermark.set(journal.last)
    return None


async def _machine_crashed(disk: Disk) -> bool:
    """Whether the machine has rebooted since ``save_page_cache_id``, or the disk was mounted again.
    True if that is unknown."""
    if not page_cache_id(disk) or not disk.exists(BOOT):
        return True
    try:
        with closing(disk.open(BOOT)) as file:
            return await file.read(0, file.size()) != page_cache_id(disk).encode()
    except TideError as error:
        log.warning("`%s` cannot be read, which counts as a power loss: %s", BOOT, error)
        return True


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
        directories |= await rebuild_chunk(
            disk, table, ChunkHandle(handle), records, found.watermark
        )
        if number % REBUILT_AT_ONCE == 0:
            await checkpointer.flush(idle_ns=0)
    for directory in sorted(directories):
        await disk.sync_directory(directory)
    checkpointer.pinned.clear()
    await checkpointer.checkpoint_all()
    if found.records:
        log.info(
            "chunks that were in use when the %s: %d",
            "machine crashed" if found.watermark is None else "server ended",
            len(found.records),
        )


async def rebuild_chunk(
    disk: Disk, table: ChunkTable, handle: ChunkHandle, records: list[Record], watermark: int | None
) -> set[str]:
    """Rebuild a chunk from its file and its ``records``; a checkpoint must follow. ``watermark``:
    as in ``Start``. Returns the directories that must be synced."""
    is_missing = table.files.is_missing(handle)
    stored = None if is_missing else await _read_header(disk, handle)
    outcome = rebuild(handle, stored, records, watermark or 0)
    if is_missing and records:
        await names_or_replace(disk, chunk_directory(handle))
    if isinstance(outcome, Rebuilt):
        await _apply(table, handle, outcome, records, crashed=watermark is None, is_new=is_missing)
        return set()
    if records and is_missing and isinstance(outcome, Damaged):
        log.error("chunk %016x is lost: its file %s is missing", handle, chunk_path(handle))
    if not is_missing:
        await _remove_or_quarantine(disk, handle, outcome)
    table.unindexed.discard(handle)
    table.unsaved[handle] = None
    return {chunk_directory(handle)} if records or not is_missing else set()


async def _read_header(disk: Disk, handle: ChunkHandle) -> Header | None:
    with closing(disk.open(chunk_path(handle))) as file:
        return await header_in(file, handle)


async def _apply(
    table: ChunkTable,
    handle: ChunkHandle,
    rebuilt: Rebuilt,
    records: list[Record],
    *,
    crashed: bool,
    is_new: bool,
) -> None:
    """``is_new``: the file is missing, so only the data in the journal remains."""
    chunk = Chunk(handle, rebuilt.version, rebuilt.sums)
    with table.files.using(handle, create=True) as file:
        damaged = _replay(file, rebuilt)
        chunk.measure(file)
        is_verified = await _checksum_unverified(chunk, file, rebuilt, damaged)
        for block in sorted(damaged):
            chunk.add_lost_block(block)
        if is_new:
            damaged |= await _blocks_without_data(chunk, file)
        chunk.end = rebuilt.end
        chunk.lost = rebuilt.lost
        chunk.suspect = rebuilt.suspect or (rebuilt.dirty and (crashed or not is_verified))
        chunk.all_synced = rebuilt.all_synced
        chunk.metadata_unsynced = True
        chunk.dirty_mark = 0
        chunk.floor = rebuilt.floor
        for record in records:
            chunk.record_appended(record.sequence)
        table.activate(chunk)
    if not (crashed or is_verified):
        log.warning(
            "chunk %016x has lost unsynced data, though the machine has not crashed", handle
        )
    for block in sorted(damaged):
        table.report(DamagedError(handle, chunk.version, block * BLOCK_BYTES))


def _replay(file: File, rebuilt: Rebuilt) -> set[int]:
    """Perform the actions. Return the blocks that cannot be written, as with a bad sector."""
    failed: set[int] = set()
    for action in rebuilt.actions:
        if isinstance(action, Truncate):
            failed = {block for block in failed if block * BLOCK_BYTES < action.offset}
            if file.size() > DATA_START + action.offset:
                file.truncate(DATA_START + action.offset)
            continue
        for block, start, stop in spans(action.offset, len(action.data)):
            base = block * BLOCK_BYTES
            part = action.data[base + start - action.offset : base + stop - action.offset]
            try:
                file.write(DATA_START + base + start, [part])
            except TideError as error:
                if error.code is not Code.DEVICE_ERROR:
                    raise
                failed.add(block)
    return failed


async def _checksum_unverified(
    chunk: Chunk, file: File, rebuilt: Rebuilt, damaged: set[int]
) -> bool:
    """Give new checksums to the blocks without a valid one, and write the blocks again: after a
    failed sync they may exist in the page cache only, marked clean.

    Unreadable blocks are added to ``damaged``. Returns whether the others are as expected.
    """
    doubtful = {*rebuilt.unverified, *rebuilt.expected}
    if rebuilt.dirty:
        doubtful.update(
            block for block in range(blocks_below(chunk.length)) if not chunk.sum_at(block)
        )
    is_verified = True
    for block in sorted(doubtful - damaged):
        try:
            content = await file.read(DATA_START + block * BLOCK_BYTES, BLOCK_BYTES)
        except TideError:
            damaged.add(block)
            continue
        found = block_sum(content)
        if (expected := rebuilt.expected.get(block)) and found not in (
            expected.sum,
            expected.later,
        ):
            is_verified &= block_sum(content[: expected.length]) == expected.sum
        if not is_zero(content):
            file.write(DATA_START + block * BLOCK_BYTES, [content])
        chunk.add_unsynced_block(block, 0 if is_zero(content) else found, len(content))
    return is_verified


async def _blocks_without_data(chunk: Chunk, file: File) -> set[int]:
    found: set[int] = set()
    for block in filter(chunk.sum_at, range(len(chunk.sums))):
        try:
            await chunk.read(file, block * BLOCK_BYTES, BLOCK_BYTES)
        except DamagedError:
            found.add(block)
    return found


async def _remove_or_quarantine(
    disk: Disk, handle: ChunkHandle, outcome: Deleted | Damaged
) -> None:
    """Remove the file of a deleted chunk; move a damaged one to the directory ``damaged``.

    A file that never had a header and has no records was created just before a crash: no write to
    it was acknowledged.
    """
    path = chunk_path(handle)
    with closing(disk.open(path)) as file:
        beginning = await read_beginning(file)
        begun = file.size() <= DATA_START or (beginning is not None and not any(beginning))
    if isinstance(outcome, Deleted) or begun:
        disk.remove(path)
        return
    await set_aside(disk, path)
    log.error("chunk %016x: the header of its file is damaged; moved it to %s", handle, DAMAGED)
