"""Checks chunk maps and chunk records."""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.codec import pack, unpack
from ....fs.limits import CHUNK_BYTES
from .. import keys
from ..entries import RecordChange
from ..records import FIRST_ALIAS, ChunkRecord
from ..tables.catalog import Tables
from ..tables.chunk_map import END
from ..tables.chunk_records import decoded_record, record_key
from ..tables.chunks import NO_CUT
from ..tables.inode import Inode
from .aliases import is_shared
from .finding import Finding, found, unchanged
from .usage import Usage


class MappedChunk:
    """One record of the chunk map."""

    def __init__(self, tables: Tables, key: bytes, packed: bytes) -> None:
        self.record = unchanged(key, packed)
        self.inode, self.handle = keys.first_number(key), unpack(packed)
        self._slot = keys.last_number(key)
        self.index = self._slot % END
        chunk_map = tables.chunks.map
        self.is_in_file = self._slot == self.index
        self.is_detached = False
        if chunk_map.has_generations(self.inode):
            self.is_in_file = chunk_map.key_of(self.inode, self.index) == key
            parts = chunk_map.all_detached(self.inode)
            self.is_detached = any(self._slot in part.slots for part in parts)

    def check(self, tables: Tables, file: Inode) -> Iterator[Finding]:
        """Check that the chunk's record agrees with its slot in the chunk map."""
        name = f"chunk {self.handle}"
        if self.is_in_file == self.is_detached:
            state = (
                "both in the file and detached"
                if self.is_in_file
                else "neither in the file nor detached"
            )
            yield found(f"{name} at index {self.index} of inode {self.inode}", f"it is {state}")
        if not self.is_in_file:
            return
        key = record_key(self.handle)
        packed = tables.kv.get(key)
        if packed is None and self.handle >= FIRST_ALIAS:
            yield found(f"index {self.index} of inode {self.inode}", "its alias has no record")
            return
        if packed is None:
            # The version is unknown. For a chunk in doubt, replicas that differ are overwritten
            # from the largest set of identical replicas.
            new = ChunkRecord(file.number, self.index, 1, NO_CUT, 0, file.volume, in_doubt=True)
            reason = f"it is at index {self.index} of inode {self.inode}, but has no record"
            yield found(name, reason, self.record, RecordChange(key, None, pack(new)))
            return
        chunk = decoded_record(self.handle, packed)
        expected = replace(chunk, inode=file.number, index=self.index, volume=file.volume)
        if self.belongs_elsewhere(tables):
            row = RecordChange(self.record.key, self.record.before, None)
            what = f"index {self.index} of inode {self.inode}"
            yield found(what, f"{name} is part of inode {chunk.inode}", unchanged(key, packed), row)
        elif chunk != expected:
            yield found(
                name,
                f"its record has index {chunk.index} of inode {chunk.inode} in volume"
                f" {chunk.volume}, but it is at index {self.index} of inode {file.number} in volume"
                f" {file.volume}",
                self.record,
                RecordChange(key, packed, pack(expected)),
            )

    def belongs_elsewhere(self, tables: Tables) -> bool:
        """Whether the chunk's record names another slot, which also maps the chunk."""
        packed = tables.kv.get(record_key(self.handle))
        chunk = None if packed is None else decoded_record(self.handle, packed)
        return (
            chunk is not None
            and (chunk.inode, chunk.index) != (self.inode, self.index)
            and tables.chunks.handle_at(chunk.inode, chunk.index) == self.handle
        )


def check_chunks(tables: Tables, usage: Usage) -> Iterator[Finding]:
    """Check the records of all chunks."""
    chunks = tables.chunks
    for handle, chunk in chunks.all():
        usage.handle_max = handle
        what = f"chunk {handle}"
        position = f"index {chunk.index} of inode {chunk.inode}"
        key = record_key(handle)
        packed = tables.kv.get(key)
        if not chunks.is_in_file(handle, chunk) and not tables.retention.is_retained(handle, chunk):
            changes = _repair_unmapped(tables, handle, chunk)
            yield found(what, f"it is not mapped at {position}", *changes)
        cut = chunk.cut if 0 < chunk.cut < CHUNK_BYTES else NO_CUT
        cut_version = max(0, min(chunk.cut_version, chunk.version))
        if (chunk.cut, chunk.cut_version) != (cut, cut_version) or chunk.version < 1:
            reason = (
                f"it has version {chunk.version}, and a pending truncation to {chunk.cut} at"
                f" version {chunk.cut_version}"
            )
            expected = replace(
                chunk, cut=cut, cut_version=cut_version, version=max(1, chunk.version)
            )
            yield found(what, reason, RecordChange(key, packed, pack(expected)))
    for inode in chunks.map.all_with_generations():
        is_deleted = tables.kv.get(keys.numbered(keys.INODE, inode)) is None
        if is_deleted and next(chunks.map.all_detached(inode), None) is None:
            yield found(f"inode {inode}", "it is deleted, but its chunk map generations remain")
    yield from _check_writers(tables)


def _repair_unmapped(tables: Tables, handle: int, chunk: ChunkRecord) -> list[RecordChange]:
    """Return a chunk to a hole in its file. A base may have left its file long ago, so it must not
    return there; it is deleted instead, once no alias names it and no backup can."""
    key = record_key(handle)
    packed = tables.kv.get(key)
    if is_shared(tables, handle):
        return []  # the finding of that alias restores the reference
    if tables.aliases.is_base(handle):
        return [] if tables.pins.covers(handle) else [RecordChange(key, packed, None)]
    if tables.inodes.get(chunk.inode) is None or tables.chunks.handle_at(chunk.inode, chunk.index):
        return []
    slot = tables.chunks.map.key_of(chunk.inode, chunk.index)
    return [unchanged(key, packed), RecordChange(slot, None, pack(handle))]


def _check_writers(tables: Tables) -> Iterator[Finding]:
    """Check that each record of a writer has its chunk, and its counterpart by session."""
    kv = tables.kv
    for key, inode in kv.scan(keys.WRITER):
        handle = keys.first_number(key)
        session = keys.last_number(key)
        what = f"writer {session} of chunk {handle}"
        index = keys.tripled(keys.WRITTEN, session, unpack(inode), handle)
        if kv.get(keys.numbered(keys.CHUNK, handle)) is None:
            changes = RecordChange(key, inode, None), RecordChange(index, kv.get(index), None)
            yield found(what, "the chunk has no record", *changes)
        elif kv.get(index) is None:
            changes = unchanged(key, inode), RecordChange(index, None, b"")
            yield found(what, "it is missing among the session's chunks", *changes)
    for index, value in kv.scan(keys.WRITTEN):
        session = keys.first_number(index)
        handle = keys.last_number(index)
        key = keys.paired(keys.WRITER, handle, session)
        if kv.get(key) != pack(keys.last_number(index[:-8])):
            changes = unchanged(key, kv.get(key)), RecordChange(index, value, None)
            yield found(f"chunk {handle} of session {session}", "it has no such writer", *changes)
