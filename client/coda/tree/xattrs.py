"""Changes the cached extended attributes of the local tree. Does no I/O."""

from collections.abc import Mapping

from ....fs import acl
from ....fs.attributes import Attributes
from ....fs.codec import pack
from ....metaserver.state import keys
from ....metaserver.state.tables.inode import UNCOUNTED, Inode
from . import records
from .tree import NO_VERSION, Tree


class XattrEditor:
    """Writes extended attributes together with the ``change`` at which they were complete."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._kv = tree.kv
        self._xattrs = tree.tables.xattrs

    def update_all(self, number: int, change: int, values: Mapping[bytes, bytes]) -> None:
        """Cache all extended attributes that an inode had at this ``change``."""
        inode = self._tree.inode(number)
        if inode is not None and change >= inode.change:
            self._set(inode, values, change)

    def update_one(self, attributes: Attributes, name: bytes, value: bytes | None) -> None:
        """Record that this mount set or removed an extended attribute, resulting in ``attributes``.
        That operation changed no other extended attribute, but an earlier one may have."""
        number = attributes.inode
        change = attributes.change
        inode = self._tree.inode(number)
        known_at = self._tree.xattrs_at(number)
        if inode is None or inode.change != change or known_at is None:
            return
        values = self._tree.xattrs(number)
        values.pop(name, None)
        if value is not None:
            values[name] = value
        self._set(inode, values, change if known_at == change - 1 else known_at)

    def _set(self, inode: Inode, values: Mapping[bytes, bytes], change: int) -> None:
        number = inode.number
        if self._tree.has_local_changes(number) or not inode.xattrs:
            return  # the cached attributes take precedence
        before = self._tree.permissions(inode) if self._tree.late.is_recording else None
        if before and not before.unread_acl and before.access_acl != values.get(acl.ACCESS):
            self._tree.late.permissions_change(number, before)
        self._xattrs.drop_all(number)
        for name, value in values.items():
            self._kv.put(keys.named(keys.XATTR, number, name), value)
        inode.xattrs = len(values) or UNCOUNTED
        self._tree.put(inode)
        self._kv.put(keys.numbered(records.XATTRS, number), pack(change))

    def mark_complete(self, inode: int) -> None:
        """Mark the extended attributes of an inode as complete after a local change."""
        self._kv.put(keys.numbered(records.XATTRS, inode), pack(NO_VERSION))

    def presence_changed(self, before: Inode) -> None:
        """Handle an inode that has gained its first extended attribute, or lost its last."""
        if before.xattrs:
            self.forget(before.number)
        else:
            self._kv.put(keys.numbered(records.XATTRS, before.number), pack(before.change))

    def forget(self, inode: int) -> None:
        """Evict the extended attributes of an inode."""
        self._xattrs.drop_all(inode)
        self._kv.delete(keys.numbered(records.XATTRS, inode))
