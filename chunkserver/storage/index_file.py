"""The index file: the index of a store in one piece, so that a start need not open each chunk.

The file is a cache, and the headers of the chunks stay the truth. It is extended before each trim
of the journal, which keeps one invariant: **a chunk that the journal does not name has its entry in
the file.** A file that is damaged, or that does not reach the oldest record of the journal, is
ignored. The format is specified in ``docs/spec/formats.md``.
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from enum import IntEnum
from struct import Struct

import trio

from ...fs.codec import checksum_of
from ...fs.errors import TideError
from ...fs.ids import ChunkHandle
from ...fs.limits import KIB
from ...fs.ports.disk import Disk
from ...fs.ports.replace_file import replace_file, temporary_path
from .chunk_table import ChunkTable, IndexedChunk
from .journal import Journal

INDEX = "index"
ENTRIES_PER_TURN = 8_192
SLACK_BYTES = 64 * KIB
"""The file is rewritten when it exceeds twice the size of the current entries by this much."""

_MAGIC = b"TFindex1"
_BATCH = Struct("<8s3Q")
"""The magic number, the oldest needed and the newest record of the journal, the entry count."""
_ENTRY = Struct("<3QIB")
"""The handle, the version, ``lost``, the stored bytes, and a ``_Kind``."""
_SEAL = Struct("<Q")

log = logging.getLogger(__name__)


class _Kind(IntEnum):
    """The numbers are on disk: never reuse one."""

    CLEAN = 0
    SUSPECT = 1
    UNINDEXED = 2
    """The chunk may exist, and only its header can tell its state."""
    ABSENT = 3


class IndexFile:
    """The index file of one store."""

    def __init__(self, disk: Disk, table: ChunkTable, journal: Journal) -> None:
        self._disk = disk
        self._table = table
        self._journal = journal
        self._end = 0
        """The offset after the last batch; 0 if the file must be rewritten."""
        self._seal = 0
        """The checksum of the last batch. The next checksum covers it, so that a batch is valid
        only after the batches that it extends."""
        self._has_warned = False

    # --- reading -------------------------------------------------------------------------------

    async def load(self) -> bool:
        """Fill the empty table, after the journal was read. Return whether the file was usable."""
        try:
            if not self._disk.exists(INDEX):
                return False
            with closing(self._disk.open(INDEX)) as file:
                content = memoryview(await file.read(0, file.size()))
        except TideError as error:
            log.warning("the index cannot be read, so all headers are read: %s", error)
            return False
        batches = list(self._batches_in(content))
        _, needed, newest, _ = _BATCH.unpack_from(batches[-1]) if batches else (b"", 0, 0, 0)
        if not (self._journal.dead <= needed and newest <= self._journal.last):
            log.warning("the index is damaged or outdated, so all headers are read")
            self._end = 0
            return False
        step = ENTRIES_PER_TURN * _ENTRY.size
        for batch in batches:
            for start in range(_BATCH.size, len(batch), step):
                self._apply(batch[start : start + step])
                await trio.lowlevel.checkpoint()
        self._table.assume_index()
        return True

    def _batches_in(self, content: memoryview) -> Iterator[memoryview]:
        """Yield the valid batches without their seals, and advance ``_end`` and ``_seal``."""
        while self._end + _BATCH.size <= len(content):
            magic, _, _, count = _BATCH.unpack_from(content, self._end)
            stop = self._end + _BATCH.size + count * _ENTRY.size
            if magic != _MAGIC or stop + _SEAL.size > len(content):
                return
            batch = content[self._end : stop]
            (seal,) = _SEAL.unpack_from(content, stop)
            if seal != checksum_of((_SEAL.pack(self._seal), batch)):
                return
            self._end = stop + _SEAL.size
            self._seal = seal
            yield batch

    def _apply(self, entries: memoryview) -> None:
        index = self._table.index
        unindexed = self._table.unindexed
        for handle, version, lost, stored_bytes, kind in _ENTRY.iter_unpack(entries):
            if kind <= _Kind.SUSPECT:
                index[handle] = IndexedChunk(version, bool(kind), lost, stored_bytes)
            else:
                index.pop(handle, None)
            if kind == _Kind.UNINDEXED:
                unindexed.add(handle)
            elif unindexed:
                unindexed.discard(handle)

    # --- writing -------------------------------------------------------------------------------

    async def save(self, needed: int) -> None:
        """Store the chunks that only the journal records below ``needed`` name. The caller has
        computed ``needed`` since its last await. A failure only makes the next start slow."""
        table = self._table
        busy = [chunk.handle for chunk in table.active_chunks() if not chunk.idle]
        changed = [*{*table.unsaved, *table.installing, *busy}]
        table.unsaved = {}
        try:
            if self._must_rewrite():
                self._end = 0
                await self._rewrite([*{*table.index, *table.unindexed, *table.installing}], needed)
            elif self._end:
                await self._append(changed, needed)
        except TideError as error:
            self._end = 0  # after a failed sync, the content of the file is unknown
            if not self._has_warned:
                log.warning("the index cannot be saved, so the next start is slow: %s", error)
            self._has_warned = True
            with suppress(TideError):
                self._disk.remove(temporary_path(INDEX))

    def _must_rewrite(self) -> bool:
        """A rewrite must not use the reserve of a full disk, which the journal needs."""
        needed_bytes = (len(self._table.index) + len(self._table.unindexed)) * _ENTRY.size
        is_compact = 0 < self._end <= 2 * needed_bytes + SLACK_BYTES
        return not is_compact and self._disk.space().spare_bytes > needed_bytes

    async def _rewrite(self, handles: Sequence[int], needed: int) -> None:
        batch, seal = await self._batch(handles, needed, 0)
        await replace_file(self._disk, INDEX, [batch])
        self._end = len(batch)
        self._seal = seal

    async def _append(self, handles: Sequence[int], needed: int) -> None:
        batch, seal = await self._batch(handles, needed, self._seal)
        with closing(self._disk.open(INDEX)) as file:
            file.write(self._end, [batch])
            await file.sync()
        self._end = self._end + len(batch)
        self._seal = seal

    async def _batch(self, handles: Sequence[int], needed: int, previous: int) -> tuple[bytes, int]:
        """Return a batch and its seal. A chunk that changes meanwhile gets a record that is
        ``needed``."""
        pieces = []
        for start in range(0, len(handles), ENTRIES_PER_TURN):
            pieces.append(b"".join(map(self._entry, handles[start : start + ENTRIES_PER_TURN])))
            await trio.lowlevel.checkpoint()
        # A power loss must not undo a change that the entries already show.
        newest = self._journal.last
        await self._journal.wait_synced(newest)
        head = _BATCH.pack(_MAGIC, needed, newest, len(handles))
        seal = checksum_of((_SEAL.pack(previous), head, *pieces))
        return b"".join([head, *pieces, _SEAL.pack(seal)]), seal

    def _entry(self, handle: int) -> bytes:
        table = self._table
        if handle in table.installing or not table.is_settled(ChunkHandle(handle)):
            table.unsaved[handle] = None  # its final state is still to be saved
            return _ENTRY.pack(handle, 0, 0, 0, _Kind.UNINDEXED)
        entry = table.index.get(handle)
        if entry is not None and entry.all_synced:  # only the header has that flag
            return _ENTRY.pack(handle, 0, 0, 0, _Kind.UNINDEXED)
        if entry is None:
            kind = _Kind.UNINDEXED if handle in table.unindexed else _Kind.ABSENT
            return _ENTRY.pack(handle, 0, 0, 0, kind)
        kind = _Kind.SUSPECT if entry.suspect else _Kind.CLEAN
        return _ENTRY.pack(handle, entry.version, entry.lost, entry.stored_bytes, kind)
