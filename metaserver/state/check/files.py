"""Checks each inode with all its records, in the order of inode numbers."""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import unpack
from ....fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from ....fs.replicated_limits import CHUNKS_DROPPED_MAX
from .. import keys
from ..entries import RecordChange
from ..tables.catalog import Tables
from ..tables.inode import UNCOUNTED, Inode, decoded
from .chunks import MappedChunk
from .directories import Name, stray_listing_rows
from .finding import Finding, found
from .reach import Reach
from .restore import restored
from .table_cursor import END, TableCursor
from .tally import Tally
from .usage import Usage
from .xattrs import check_acls


class Files:
    """One pass over all inodes. ``names`` counts their names for a later comparison."""

    def __init__(self, tables: Tables, names: Tally, usage: Usage) -> None:
        self._tables = tables
        self._kv = tables.kv
        self._counted = names
        self._usage = usage
        self._reach = Reach(tables)
        self._names = TableCursor(self._kv, keys.DENTRY)
        self._lines = TableCursor(self._kv, keys.LISTING)
        self._inline = TableCursor(self._kv, keys.INLINE)
        self._map = TableCursor(self._kv, keys.MAP)
        self._xattrs = TableCursor(self._kv, keys.XATTR)
        self._dropped = TableCursor(self._kv, keys.DROPPED)
        self._orphans = TableCursor(self._kv, keys.ORPHAN)
        self._trashed = TableCursor(self._kv, keys.TRASHED)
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
        number, expected = inode.number, replace(inode)
        self._usage.add(inode)
        is_orphan = len([*self._orphans.of(number), *self._trashed.of(number)]) > 0
        if is_orphan == (inode.links > 0):
            self._counted.suspect(number)  # its names determine which of the two is wrong
        expected.size, expected.change = max(0, inode.size), max(1, inode.change)
        expected.data_version = max(1, inode.data_version)
        if inode.kind is Kind.DIRECTORY:
            yield from self._directory(expected)
            yield from self._reach.check(inode, packed)
        else:
            yield from self._leaf(expected)
        yield from self._extended_attributes(expected)
        yield from self._dropped_chunks(number)
        if expected != inode:
            reasons = [
                f"{field} {getattr(inode, field)} instead of {getattr(expected, field)}"
                for field in Inode.__struct_fields__
                if getattr(inode, field) != getattr(expected, field)
            ]
            expected.change += 1
            change = RecordChange(keys.numbered(keys.INODE, number), packed, expected.packed())
            yield found(f"inode {number}", f"it has {', '.join(reasons)}", change)

    def _directory(self, expected: Inode) -> Iterator[Finding]:
        number, names, subdirectories, lines = expected.number, 0, 0, 0
        is_top = number == expected.volume and not expected.mounted_in
        self._counted.add(number, -(expected.links > 0 and not is_top))
        for key, packed in self._names.of(number):
            name = Name(self._tables, key, packed)
            names += 1
            lines += name.has_listing_row
            subdirectories += name.is_directory
            self._counted.add(name.dentry.inode, 1)
            expected.next_cookie = max(expected.next_cookie, name.dentry.cookie + 1)
            yield from name.check(expected)
        if sum(1 for _ in self._lines.of(number)) != lines:
            yield from stray_listing_rows(self._tables, number)
        expected.size, expected.stored_bytes, expected.chunks = names, 0, 0
        expected.links = 2 + subdirectories if expected.links else 0
        if [*self._inline.of(number), *self._map.of(number)]:
            yield found(f"inode {number}", "it is a directory, but has file data")

    def _leaf(self, expected: Inode) -> Iterator[Finding]:
        number, what, count = expected.number, f"inode {expected.number}", 0
        self._counted.add(number, -expected.links)
        for key, packed in self._map.of(number):
            chunk = MappedChunk(self._tables, key, packed)
            yield from chunk.check(self._tables, expected)
            if chunk.is_in_file:
                count += 1
                if chunk.index * CHUNK_BYTES >= expected.size:
                    expected.size = (chunk.index + 1) * CHUNK_BYTES
        self._usage.chunks += count
        expected.chunks = count
        inline = sum([len(content) for _, content in self._inline.of(number)])
        if (inline and (count or expected.kind not in (Kind.FILE, Kind.SYMLINK))) or (
            count and expected.kind is not Kind.FILE
        ):
            yield found(
                what, f"it is a {expected.kind.name} with {count} chunks and {inline} bytes"
            )
        if inline > INLINE_MAX_BYTES:
            yield found(what, f"{inline} bytes are stored without a chunk")
        if count:
            expected.stored_bytes = self._tables.chunks.stored_bytes(expected)
        else:
            expected.size = inline if expected.kind is Kind.SYMLINK else max(expected.size, inline)
            expected.stored_bytes = inline

    def _dropped_chunks(self, number: int) -> Iterator[Finding]:
        for key, packed in self._dropped.of(number):
            index, handle = keys.last_number(key), unpack(packed)
            if self._tables.chunks.handle_at(number, index) >= handle:
                what = f"chunk {handle} at index {index} of inode {number}"
                yield found(what, "it is recorded as removed", RecordChange(key, packed, None))

    def _extended_attributes(self, expected: Inode) -> Iterator[Finding]:
        count = len([*self._xattrs.of(expected.number)])
        if expected.xattrs != UNCOUNTED:
            expected.xattrs = count
        if count:
            yield from check_acls(self._tables, expected)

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
        has_data = any(self._inline.of(number))
        others: list[tuple[bytes, bytes]] = []
        for key, packed in self._map.of(number):
            chunk = MappedChunk(self._tables, key, packed)
            if chunk.belongs_elsewhere(self._tables):
                _add(others, key, packed)
            elif not chunk.is_detached:
                has_data = True
        has_generations = self._tables.chunks.map.has_generations(number)
        for table in (self._xattrs, self._orphans, self._trashed, self._dropped):
            for key, packed in table.of(number):
                if table is not self._dropped or not has_generations:
                    _add(others, key, packed)
        if names or has_data:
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
