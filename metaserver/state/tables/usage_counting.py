"""Keeps back references, directory sizes and the usage of owners in step with inodes and names.

The tables call these methods *before* they write a record. All amounts are taken from stored
records, so an operation may write an inode and its names in either order. During the migration
only inodes that its cursor has passed are counted.
"""

from ....fs.attributes import Kind
from .. import keys
from ..kv import KeyValue
from ..records import Totals
from ..versions import BACK_REFERENCES
from .back_references import BackReferences
from .inode import Inode, decoded
from .owner_usage import OwnerUsage
from .tree_sizes import TreeSizes, size_of


class UsageCounting:
    """The derived records of cluster version 3."""

    def __init__(
        self,
        kv: KeyValue,
        totals: Totals,
        back_references: BackReferences,
        sizes: TreeSizes,
        owners: OwnerUsage,
    ) -> None:
        self._kv = kv
        self._totals = totals
        self._back_references = back_references
        self._sizes = sizes
        self._owners = owners

    def is_counted(self, number: int) -> bool:
        """Whether an inode is in the counters."""
        totals = self._totals
        return totals.migrated_index > 0 or (
            totals.migration[:1] == keys.INODE
            and keys.numbered(keys.INODE, number) <= totals.migration
        )

    def inode_changes(self, number: int, new: Inode | None) -> None:
        """Account for an inode that is about to be written, or deleted (None)."""
        if not self.is_counted(number):
            return
        old = self._stored(number)
        if old is None or new is None or _charged(old) != _charged(new):
            self._charge(number, old, new)
        if old is None or new is None or size_of(old) != size_of(new):
            self._resize(number, old, new)

    def count_first(self, inode: Inode) -> None:
        """Count an inode that the migration has reached."""
        self._charge(inode.number, None, inode)
        self._resize(inode.number, None, inode)

    def trash_changes(self, number: int, *, is_trashed: bool) -> None:
        """Account for an inode that is about to enter or leave the trash."""
        inode = self._stored(number) if self.is_counted(number) else None
        if inode is not None and self._is_trashed(number) != is_trashed:
            self._owners.count(inode, -1 if is_trashed else 1)

    def name_changes(self, number: int, directory: int, cookie: int, name: bytes | None) -> None:
        """Account for an inode that gains a name, or loses it (None)."""
        if self._totals.version < BACK_REFERENCES:
            return
        references = self._back_references
        inode = self._stored(number)
        before = 0 if inode is None else references.primary_directory(number)
        references.set(number, directory, cookie, name)
        if inode is None or (after := references.primary_directory(number)) == before:
            return
        sizes = [self._sizes.reported(number)] if inode.kind is Kind.DIRECTORY else []
        sizes += [size_of(inode)] if self.is_counted(number) else []
        for size in filter(any, sizes):
            self._sizes.add(before, size, -1)
            self._sizes.add(after, size)

    def _charge(self, number: int, old: Inode | None, new: Inode | None) -> None:
        if not self._is_trashed(number):
            if old is not None:
                self._owners.count(old, -1)
            if new is not None:
                self._owners.count(new, 1)

    def _resize(self, number: int, old: Inode | None, new: Inode | None) -> None:
        if directory := self._back_references.primary_directory(number):
            if old is not None:
                self._sizes.add(directory, size_of(old), -1)
            if new is not None:
                self._sizes.add(directory, size_of(new))

    def _stored(self, number: int) -> Inode | None:
        packed = self._kv.get(keys.numbered(keys.INODE, number))
        return None if packed is None else decoded(packed)

    def _is_trashed(self, number: int) -> bool:
        return self._kv.get(keys.numbered(keys.TRASHED, number)) is not None


def _charged(inode: Inode) -> tuple[int, int, int]:
    return inode.uid, inode.gid, inode.stored_bytes
