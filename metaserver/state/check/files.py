"""Checks each inode with all its records, in the order of inode numbers.

Cursors over the tables that are keyed by inode number advance with the inode scan. Each table is
read once, in order, whatever its size. Only one record of each table is in memory.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.codec import pack, unpack
from ....fs.errors import TideError
from ....fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from ....fs.replicated_limits import CHUNKS_DROPPED_MAX
from .. import keys
from ..entries import Reconnect, RecordChange
from ..keys import INODE, NUMBER_MAX, numbered
from ..kv import KeyValue
from ..records import FIRST_ALIAS
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE, Dentry, printable
from ..tables.inode import UNCOUNTED, Inode, decoded
from .chunks import MappedChunk
from .finding import Finding, found, unchanged
from .links import Tally
from .usage import Usage


class Files:
    """One pass over all inodes. ``names`` counts their names for a later comparison."""

    def __init__(self, tables: Tables, names: Tally, usage: Usage) -> None:
        self._tables = tables
        self._kv = tables.kv
        self._counted = names
        self._usage = usage
        self._reach = ParentChain(tables)
        self._names = TableCursor(self._kv, keys.DENTRY)
        self._lines = TableCursor(self._kv, keys.LISTING)
        self._inline = TableCursor(self._kv, keys.INLINE)
        self._map = TableCursor(self._kv, keys.MAP)
        self._xattrs = TableCursor(self._kv, keys.XATTR)
        self._dropped = TableCursor(self._kv, keys.DROPPED)
        self._orphans = TableCursor(self._kv, keys.ORPHAN)
        self._trashed = TableCursor(self._kv, keys.TRASHED)
        self._all = (
            self._names,
            self._lines,
            self._inline,
            self._map,
            self._xattrs,
            self._dropped,
            self._orphans,
            self._trashed,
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
        number = inode.number
        expected = replace(inode)
        self._usage.add(inode)
        is_orphan = len([*self._orphans.of(number), *self._trashed.of(number)]) > 0
        if is_orphan == (inode.links > 0):
            self._counted.suspect(number)  # its names determine which of the two is wrong
        expected.size = max(0, inode.size)
        expected.change = max(1, inode.change)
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
        number = expected.number
        names = 0
        subdirectories = 0
        lines = 0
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
        expected.size = names
        expected.stored_bytes = 0
        expected.chunks = 0
        expected.links = 2 + subdirectories if expected.links else 0
        if [*self._inline.of(number), *self._map.of(number)]:
            yield found(f"inode {number}", "it is a directory, but has file data")

    def _leaf(self, expected: Inode) -> Iterator[Finding]:
        number = expected.number
        what = f"inode {expected.number}"
        count = 0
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
            index = keys.last_number(key)
            handle = unpack(packed)
            if handle <= self._tables.chunks.handle_at(number, index) < FIRST_ALIAS:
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
                yield from self._missing(min(cursor.inode for cursor in self._all))

    def _missing(self, number: int) -> Iterator[Finding]:
        """Check the records of a missing inode. If it has directory entries or data, which may
        exist nowhere else, the repair restores the inode. Otherwise it deletes the records."""
        what = f"inode {number}"
        names = sum(1 for _ in self._lines.of(number))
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


# --- directories ---------------------------------------------------------------------------------


class Name:
    """A directory entry, and its inode."""

    def __init__(self, tables: Tables, key: bytes, packed: bytes) -> None:
        self._kv = tables.kv
        self._tables = tables
        self._record = unchanged(key, packed)
        self._directory, self._name = keys.first_number(key), keys.name_in(key)
        self.dentry = Dentry(*unpack(packed))
        self._line_key = keys.paired(keys.LISTING, self._directory, self.dentry.cookie)
        self.has_listing_row = self._kv.get(self._line_key) == pack((self.dentry.inode, self._name))
        self._inode_key = keys.numbered(keys.INODE, self.dentry.inode)
        self._packed = self._kv.get(self._inode_key)
        self._inode = None if self._packed is None else decoded(self._packed)

    @property
    def is_directory(self) -> bool:
        """Whether the entry refers to a directory."""
        return (self._inode.kind if self._inode else self.dentry.kind) == Kind.DIRECTORY

    def check(self, directory: Inode) -> Iterator[Finding]:
        """Yield all findings."""
        what = f"name {printable(self._name)} in directory {self._directory}"
        yield from self._check_listing_row(what)
        inode = self._inode
        dentry = self.dentry
        if inode is None:
            kind = Kind.DIRECTORY if dentry.kind == Kind.DIRECTORY else Kind.FILE
            change = restored(self._tables, dentry.inode, kind, directory)
            yield found(what, f"inode {dentry.inode} is missing", self._record, change)
            return
        if inode.kind != dentry.kind:
            expected = pack(dentry._replace(kind=int(inode.kind)))
            change = RecordChange(self._record.key, self._record.before, expected)
            yield found(what, f"it records kind {dentry.kind} for a {inode.kind.name}", change)
        yield from self._check_parent(inode, directory)

    def _check_listing_row(self, what: str) -> Iterator[Finding]:
        if not self.has_listing_row:
            line = self._kv.get(self._line_key)
            change = RecordChange(self._line_key, line, pack((self.dentry.inode, self._name)))
            yield found(what, "it is missing from the listing", self._record, change)

    def _check_parent(self, inode: Inode, directory: Inode) -> Iterator[Finding]:
        """Check that a directory stores its parent, and that the entry stays within a volume."""
        expected = replace(inode)
        if inode.kind is Kind.DIRECTORY:
            expected.parent = directory.number
        if not inode.is_mount_point:
            expected.volume = directory.volume
        if expected != inode:
            expected.change += 1
            yield found(
                f"inode {inode.number}",
                f"it has parent {inode.parent} and volume {inode.volume}, and a name in directory"
                f" {directory.number} of volume {directory.volume}",
                self._record,
                RecordChange(self._inode_key, self._packed, expected.packed()),
            )


def stray_listing_rows(tables: Tables, directory: int) -> Iterator[Finding]:
    """Find listing rows without a directory entry. The repair restores the entry, or deletes the
    row if the name is in use by another entry."""
    for key, packed in tables.kv.scan(keys.numbered(keys.LISTING, directory)):
        inode, name = unpack(packed)
        cookie = keys.last_number(key)
        name_key = keys.named(keys.DENTRY, directory, name)
        stored = tables.kv.get(name_key)
        if stored is not None and Dentry(*unpack(stored)).cookie == cookie:
            continue
        if stored is None:
            child = tables.kv.get(keys.numbered(keys.INODE, inode))
            kind = Kind.FILE if child is None else decoded(child).kind
            expected = pack(Dentry(inode, int(kind), cookie))
            changes = unchanged(key, packed), RecordChange(name_key, None, expected)
        else:
            changes = unchanged(name_key, stored), RecordChange(key, packed, None)
        what = f"listing of directory {directory}"
        yield found(what, f"{printable(name)} has no directory entry", *changes)


# --- reachability --------------------------------------------------------------------------------

CACHED_MAX = 100_000
"""The size of the cache of reachable directories. Most others are children of a cached one."""


class ParentChain:
    """Follows the parents of directories upwards."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._reached: set[int] = set()

    def check(self, directory: Inode, packed: bytes) -> Iterator[Finding]:
        """Report a directory that is in a cycle. Another check reports a missing parent."""
        if not directory.links or not self._is_in_cycle(directory):
            return
        parent = self._tables.inodes.get(directory.parent)
        names = () if parent is None else self._tables.names.listing(parent.number, 0)
        name = next((entry.name for entry in names if entry.inode == directory.number), b"")
        repair = Reconnect(directory.number, packed, directory.parent, name)
        what = f"directory {directory.number}"
        yield Finding(what, "it cannot be reached from a root", (repair,))

    def _is_in_cycle(self, directory: Inode) -> bool:
        """Brent's cycle detection: the anchor is moved up after 1, 2, 4, ... steps."""
        at = directory
        anchor = directory.number
        steps = 0
        limit = 1
        while at.number not in self._reached and at.mounted_in:
            packed = self._tables.kv.get(numbered(INODE, at.mounted_in))
            if packed is None or (at := decoded(packed)).kind is not Kind.DIRECTORY:
                return False
            if at.number == anchor:
                return True
            steps += 1
            if steps == limit:
                anchor = at.number
                steps = 0
                limit = 2 * limit
        if len(self._reached) >= CACHED_MAX:
            self._reached.clear()
        self._reached.add(directory.number)
        return False


# --- ACLs ----------------------------------------------------------------------------------------

REMOVE_ACL_REMEDY = "`setfacl --remove-all` removes it from the file"


def check_acls(tables: Tables, expected: Inode) -> Iterator[Finding]:
    """Check the ACLs of one inode, and correct its mode in ``expected``."""
    for name in acl.NAMES:
        value = tables.xattrs.get(expected.number, name)
        if value is not None:
            yield from _check_acl(expected, name, value)


def _check_acl(expected: Inode, name: bytes, value: bytes) -> Iterator[Finding]:
    what = f"{name.decode()} of inode {expected.number}"
    try:
        entries = acl.decode(value)
    except TideError as error:
        yield Finding(what, error.detail, remedy=REMOVE_ACL_REMEDY)
        return
    if name == acl.DEFAULT:
        if expected.kind is not Kind.DIRECTORY:
            yield Finding(what, f"it is a {expected.kind.name}", remedy=REMOVE_ACL_REMEDY)
    elif expected.kind is Kind.SYMLINK:
        yield Finding(what, "it is a symbolic link", remedy=REMOVE_ACL_REMEDY)
    else:
        expected.mode = expected.mode & ~acl.PERMISSIONS | acl.mode_bits(entries)
    if not entries or (name == acl.ACCESS and acl.is_minimal(entries)):
        yield Finding(what, "it is empty, or equivalent to the mode", remedy=REMOVE_ACL_REMEDY)


# --- restore -------------------------------------------------------------------------------------


def restored(tables: Tables, number: int, kind: Kind, directory: Inode | None) -> RecordChange:
    """Return a new inode record that only root can access: the former permissions are unknown. The
    next check corrects derived fields such as the size. ``directory``: where the inode has a
    name."""
    time_ns = tables.totals.wall_ns or tables.totals.time_ns
    is_directory = kind is Kind.DIRECTORY
    mode, links = (0o700, 2) if is_directory else (0o600, 1)
    inode = Inode(number, kind, mode, links, 0, 0, 0, 0, 0, time_ns, time_ns, time_ns, xattrs=0)
    inode.next_cookie = FIRST_COOKIE if is_directory else 0
    if tables.kv.get(keys.numbered(keys.VOLUME, number)) is not None:
        inode.volume = number
        inode.parent = directory.number if directory else number
    elif directory is not None:
        inode.volume = directory.volume
        inode.parent = directory.number if is_directory else 0
    return RecordChange(keys.numbered(keys.INODE, number), None, inode.packed())


# --- table cursor --------------------------------------------------------------------------------

END = NUMBER_MAX + 1
"""Above all inode numbers."""


class TableCursor:
    """A cursor over one table. Inodes must be requested in increasing order."""

    def __init__(self, kv: KeyValue, prefix: bytes) -> None:
        self._rows = iter(kv.scan(prefix))
        self._next = b"", b""
        self.inode = 0
        """The inode of the next record; END: there is none."""
        self._advance()

    def of(self, inode: int) -> Iterable[tuple[bytes, bytes]]:
        """Return the records of one inode. The caller must consume all of them."""
        return self._records() if self.inode == inode else ()

    def _records(self) -> Iterator[tuple[bytes, bytes]]:
        inode = self.inode
        while self.inode == inode:
            row = self._next
            self._advance()
            yield row

    def _advance(self) -> None:
        row = next(self._rows, None)
        if row is None:
            self.inode = END
        else:
            self._next = row
            self.inode = int.from_bytes(row[0][1:9], "big")
