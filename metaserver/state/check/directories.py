"""Checks a directory: its entries, its listing, and the inodes to which they refer."""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import pack, unpack
from .. import keys
from ..entries import RecordChange
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, printable
from ..tables.inode import Inode, decoded
from .finding import Finding, found, unchanged
from .restore import restored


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
        inode, dentry = self._inode, self.dentry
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
                *(self._record, RecordChange(self._inode_key, self._packed, expected.packed())),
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
