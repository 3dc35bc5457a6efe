"""The *bases* of the offline log. Does no I/O.

The base of an inode is its remote state at the first local change. Reintegration compares the base
with the servers' inode to detect remote changes.
"""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.codec import pack, unpack
from ....metaserver.state import keys
from ..tree import records
from ..tree.records import Base
from ..tree.tree import Tree, decoded
from .unread import UnreadVersions


class LogBases:
    """The stored bases, by local inode numbers.

    The emulator records a base before it changes an inode that exists on the servers.
    Reintegration advances the base as it sends changes, and gives a locally created inode its first
    base. ``OfflineLog.add`` and ``OfflineLog.done`` drop the bases of the inodes that they leave
    without a change.
    """

    def __init__(self, tree: Tree, unread: UnreadVersions) -> None:
        self._tree = tree
        self._kv = tree.kv
        self._unread = unread

    def of(self, inode: int) -> Base | None:
        """The base of an inode; None if it has no local change or was created locally."""
        packed = self._kv.get(keys.numbered(records.BASE, inode))
        return None if packed is None else decoded(Base, packed)

    def is_based_on(self, number: int, version: int) -> bool:
        """Whether a remote data version of a file is the common ancestor of the local and any
        remote changes. It is if the file still exists locally, or another file has taken its name
        (as when an editor saves)."""
        base = self.of(number)
        if base is None or base.attributes.data_version != version:
            return False
        inode = self._tree.inode(number)
        exists_locally = inode is not None and inode.links > 0
        return exists_locally or bool(self._tree.find(base.parent, base.name))

    def record(self, inodes: Iterable[int]) -> None:
        """Record the bases of inodes that are about to be changed."""
        for number in inodes:
            key = keys.numbered(records.BASE, number)
            if self._kv.get(key) is not None or not self._is_on_servers(number):
                continue
            inode = self._tree.inode(number)
            if inode is not None:
                dentry = self._tree.entry(number) or (0, b"")
                xattrs = self._tree.xattrs(number)
                attributes = inode.attributes()
                if origin := self._unread.origin(number):
                    attributes = replace(attributes, **origin._asdict())
                self._kv.put(key, pack(Base(attributes, *dentry, xattrs)))

    def _is_on_servers(self, number: int) -> bool:
        """Whether an inode exists on the servers. A locally created inode keeps its local
        number."""
        packed = self._kv.get(keys.numbered(records.SERVER_NUMBER, number))
        if packed is None:
            return number < records.FIRST_LOCAL_INODE
        return int(unpack(packed)) != records.NOT_ON_SERVERS

    def rebase(
        self,
        attributes: Attributes,
        dentry: tuple[int, bytes] | None = None,
        xattrs: dict[bytes, bytes] | None = None,
    ) -> None:
        """Update the base of an inode after local changes were applied remotely. ``dentry``
        (directory and name) and ``xattrs`` are given if they changed."""
        inode = attributes.inode
        base = self.of(inode) or Base(attributes, *(self._tree.entry(inode) or (0, b"")))
        parent, name = dentry or (base.parent, base.name)
        before = base.attributes
        key = keys.numbered(records.COMMON_SIZE, inode)
        if attributes.data_version > before.data_version:
            self._kv.delete(key)
        elif (
            attributes.data_version == before.data_version
            and before.kind is Kind.FILE
            and attributes.size > before.size
        ):
            self._kv.put(key, pack((before.data_version, self.common_size(before))))
        new = Base(attributes, parent, name, base.xattrs if xattrs is None else xattrs)
        self._kv.put(keys.numbered(records.BASE, inode), pack(new))

    def common_size(self, base: Attributes) -> int:
        """The size that the remote file had at the version of a base. The size of the base also
        counts the local appends that have arrived behind those of other clients."""
        packed = self._kv.get(keys.numbered(records.COMMON_SIZE, base.inode))
        found: Any = (0, 0) if packed is None else unpack(packed)
        return int(found[1]) if found[0] == base.data_version else base.size

    def drop(self, inode: int) -> None:
        """Delete the base of an inode that has no change in the log."""
        self._kv.delete(keys.numbered(records.BASE, inode))
