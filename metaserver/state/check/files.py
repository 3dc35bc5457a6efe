"""Checks each inode with all its records, in the order of inode numbers."""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import pack, unpack
from ....fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from ....fs.replicated_limits import CHUNKS_DROPPED_MAX
from .. import keys
from ..entries import RecordChange
from ..tables.catalog import Tables
from ..tables.inode import UNCOUNTED, Inode, decoded
from .chunks import MappedChunk
from .directories import Name, stray_lines
from .finding import Finding, found
from .in_step import END, InStep
from .reach import Reach
from .restore import restored
from .tally import Tally
from .usage import Usage
from .xattrs import check_access_lists


class Files:
    """One pass over all inodes. ``names`` counts their names for a later comparison."""

    def __init__(self, tables: Tables, names: Tally, usage: Usage) -> None:
        self._tables = tables
        self._kv = tables.kv
        self._counted = names
        self._usage = usage
        self._reach = Reach(tables)
        self._names = InStep(self._kv, keys.DENTRY)
        self._lines = InStep(self._kv, keys.LISTING)
        self._inline = InStep(self._kv, keys.INLINE)
        self._map = InStep(self._kv, keys.MAP)
        self._xattrs = InStep(self._kv, keys.XATTR)
        self._dropped = InStep(self._kv, keys.DROPPED)
        self._orphans = InStep(self._kv, keys.ORPHAN)
        self._trashed = InStep(self._kv, keys.TRASHED)
        self._all = (
            *(self._names, self._lines, self._inline, self._map),
            *(self._xattrs, self._dropped, self._orphans, self._trashed),
        )

    def findings(self) -> Iterator[Finding]:
        """Yield all findings."""
        for _, packed in self._kv.scan(keys.INODE):
            inode = decoded(packed)
            yield from self._missing_below(inode.number)
            yield from self._inode(inode, packed)
        yield from self._missing_below(END)

    def _inode(self, inode: Inode, packed: bytes) -> Iterator[Finding]:
        """Compare the fields of an inode with their expected values."""
        number, right = inode.number, replace(inode)
        self._usage.add(inode)
        is_orphan = len([*self._orphans.of(number), *self._trashed.of(number)]) > 0
        if is_orphan == (inode.links > 0):
            self._counted.suspect(number)  # its names determine which of the two is wrong
        right.size, right.change = max(0, inode.size), max(1, inode.change)
        right.data_version = max(1, inode.data_version)
        if inode.kind is Kind.DIRECTORY:
            yield from self._directory(right)
            yield from self._reach.check(inode, packed)
        else:
            yield from self._leaf(right)
        yield from self._extended_attributes(right)
        yield from self._dropped_chunks(number)
        if right != inode:
            reasons = [
                f"{field} {getattr(inode, field)} instead of {getattr(right, field)}"
                for field in Inode.__struct_fields__
                if getattr(inode, field) != getattr(right, field)
            ]
            right.change += 1
            change = RecordChange(keys.numbered(keys.INODE, number), packed, pack(right))
            yield found(f"inode {number}", f"it has {', '.join(reasons)}", change)

    def _directory(self, right: Inode) -> Iterator[Finding]:
        number, names, subdirectories, lines = right.number, 0, 0, 0
        is_top = number == right.volume and not right.mounted_in
        self._counted.add(number, -(right.links > 0 and not is_top))
        for key, packed in self._names.of(number):
            name = Name(self._tables, key, packed)
            names += 1
            lines += name.has_line
            subdirectories += name.is_directory
            self._counted.add(name.dentry.inode, 1)
            right.next_cookie = max(right.next_cookie, name.dentry.cookie + 1)
            yield from name.check(right)
        if sum(1 for _ in self._lines.of(number)) != lines:
            yield from stray_lines(self._tables, number)
        right.size, right.stored_bytes, right.chunks = names, 0, 0
        right.links = 2 + subdirectories if right.links else 0
        if [*self._inline.of(number), *self._map.of(number)]:
            yield found(f"inode {number}", "it is a directory, but has file data")

    def _leaf(self, right: Inode) -> Iterator[Finding]:
        number, what, count = right.number, f"inode {right.number}", 0
        self._counted.add(number, -right.links)
        for key, packed in self._map.of(number):
            chunk = MappedChunk(self._tables, key, packed)
            yield from chunk.check(self._tables, right)
            if chunk.is_in_file:
                count += 1
                if chunk.index * CHUNK_BYTES >= right.size:
                    right.size = (chunk.index + 1) * CHUNK_BYTES
        self._usage.chunks += count
        right.chunks = count
        inline = sum([len(content) for _, content in self._inline.of(number)])
        if (inline and (count or right.kind not in (Kind.FILE, Kind.SYMLINK))) or (
            count and right.kind is not Kind.FILE
        ):
            yield found(what, f"it is a {right.kind.name} with {count} chunks and {inline} bytes")
        if inline > INLINE_MAX_BYTES:
            yield found(what, f"{inline} bytes are stored without a chunk")
        if count:
            right.stored_bytes = self._tables.chunks.stored_bytes(right)
        else:
            right.size = inline if right.kind is Kind.SYMLINK else max(right.size, inline)
            right.stored_bytes = inline

    def _dropped_chunks(self, number: int) -> Iterator[Finding]:
        for key, packed in self._dropped.of(number):
            index, handle = keys.last_number(key), unpack(packed)
            if self._tables.chunks.handle_at(number, index) >= handle:
                what = f"chunk {handle} at index {index} of inode {number}"
                yield found(what, "it is recorded as removed", RecordChange(key, packed, None))

    def _extended_attributes(self, right: Inode) -> Iterator[Finding]:
        count = len([*self._xattrs.of(right.number)])
        if right.xattrs != UNCOUNTED:
            right.xattrs = count
        if count:
            yield from check_access_lists(self._tables, right)

    # --- records of missing inodes -------------------------------------------------------------

    def _missing_below(self, end: int) -> Iterator[Finding]:
        for table in self._all:
            while table.inode < end:
                yield from self._missing(min(one.inode for one in self._all))

    def _missing(self, number: int) -> Iterator[Finding]:
        """Check the records of a missing inode. If it has directory entries or data, which may
        exist nowhere else, the repair restores the inode. Otherwise it deletes the records."""
        what, names = f"inode {number}", sum(1 for _ in self._lines.of(number))
        for key, packed in self._names.of(number):
            names += 1
            self._counted.add(Name(self._tables, key, packed).dentry.inode, 1)
        has_bytes = any(self._inline.of(number))
        others: list[tuple[bytes, bytes]] = []
        for key, packed in self._map.of(number):
            chunk = MappedChunk(self._tables, key, packed)
            if chunk.belongs_elsewhere(self._tables):
                _add(others, key, packed)
            elif not chunk.is_detached:
                has_bytes = True
        is_cut = self._tables.chunks.map.has_generations(number)
        for table in (self._xattrs, self._orphans, self._trashed, self._dropped):
            for key, packed in table.of(number):
                if table is not self._dropped or not is_cut:
                    _add(others, key, packed)
        if names or has_bytes:
            kind = Kind.DIRECTORY if names else Kind.FILE
            reason = f"it is missing, but still has {'directory entries' if names else 'data'}"
            yield found(what, reason, restored(self._tables, number, kind, None))
        elif others:
            changes = [RecordChange(key, packed, None) for key, packed in others]
            yield found(what, f"it is missing, but {len(others)} of its records remain", *changes)


def _add(records: list[tuple[bytes, bytes]], key: bytes, packed: bytes) -> None:
    """Collect at most as many records as one log entry may delete. The next check finds the
    rest."""
    if len(records) < CHUNKS_DROPPED_MAX:
        records.append((key, packed))
