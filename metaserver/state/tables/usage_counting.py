"""Keeps back references, directory sizes and the usage of owners in step with inodes and names.

The tables call these methods *before* they write a record. All amounts are taken from stored
records, so an operation may write an inode and its names in either order.

Directory sizes are recursive, for `tidefs du`. An inode counts in the directory of its primary
link, so a change updates one directory. Each directory also remembers the size that it has
*reported* to its parent. ``propagate`` reports the differences, a bounded number in each entry of
the log, so ancestors lag behind (as the recursive statistics of CephFS do). A directory that moves
takes its reported size along, in constant time.

Invariant: the size of a directory is the sum of its inodes and of what its subdirectories have
reported. Snapshots do not preserve these records, and a change of them recalls no lease.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ....fs.attributes import Kind, occupied_bytes
from ....fs.messages.quotas import Owner, OwnerKind, Used
from .. import keys
from ..kv import KeyValue
from .back_references import BackReferences
from .counters import Counters
from .inode import Inode, decoded


def owners_of(inode: Inode) -> tuple[Owner, Owner]:
    """The user and the group to which an inode is charged."""
    volume = inode.volume
    return Owner(volume, OwnerKind.USER, inode.uid), Owner(volume, OwnerKind.GROUP, inode.gid)


class OwnerUsage:
    """The usage of each user and group in each volume. It is exact, and excludes the trash."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self.counters = Counters(kv, len(Used._fields))

    def of(self, owner: Owner) -> Used:
        """The usage of one owner."""
        return Used(*self.counters.get(key_of(owner)))

    def count(self, inode: Inode, sign: int) -> None:
        """Add an inode to the usage of its owners, or subtract it (-1)."""
        for owner in owners_of(inode):
            self.counters.add(key_of(owner), (inode.stored_bytes, 1), sign)

    def owners(self, volume: int | None = None, after: Owner | None = None) -> Iterator[Owner]:
        """All owners that use something, in one volume or in all."""
        prefix = keys.OWNER_USAGE if volume is None else keys.numbered(keys.OWNER_USAGE, volume)
        for key, _ in self._kv.scan(prefix, b"" if after is None else key_of(after)):
            yield owner_in(key)


def owner_in(key: bytes) -> Owner:
    """The owner in the key of its usage or of its quota."""
    return Owner(keys.first_number(key), key[16], keys.last_number(key))


def key_of(owner: Owner) -> bytes:
    """The key of the usage of an owner."""
    return keys.tripled(keys.OWNER_USAGE, *owner)


class TreeSize(NamedTuple):
    """The totals of all inodes below a directory. ``occupied_bytes`` is what du(1) adds up,
    ``apparent_bytes`` the sum of the sizes of all non-directories."""

    occupied_bytes: int = 0
    apparent_bytes: int = 0
    files: int = 0
    directories: int = 0


WIDTH = len(TreeSize._fields)
_DIRECTORY = TreeSize(directories=1)


def size_of(inode: Inode) -> TreeSize:
    """What one inode adds to its directory."""
    if inode.kind is Kind.DIRECTORY:
        return _DIRECTORY
    return TreeSize(occupied_bytes(inode.size, inode.stored_bytes), inode.size, 1)


class TreeSizes:
    """The sizes of all directories."""

    def __init__(self, kv: KeyValue, back_references: BackReferences) -> None:
        self._kv = kv
        self._back_references = back_references
        self.counters = Counters(kv, 2 * WIDTH)

    def of(self, directory: int) -> TreeSize:
        """The size of a directory, without the directory itself."""
        return TreeSize(*self.counters.get(_key(directory))[:WIDTH])

    def reported(self, directory: int) -> TreeSize:
        """The part of a directory's size that it has reported to its parent."""
        return TreeSize(*self.counters.get(_key(directory))[WIDTH:])

    def add(self, directory: int, size: Sequence[int], sign: int = 1) -> None:
        """Add to the size of a directory, or subtract from it (-1). Directory 0 is none."""
        if directory:
            self.counters.add(_key(directory), size, sign)
            mark = keys.numbered(keys.UNREPORTED, directory)
            if self._kv.get(mark) is None:
                self._kv.put(mark, b"")

    @property
    def is_settled(self) -> bool:
        """Whether every directory has reported its size."""
        return next(self._kv.scan(keys.UNREPORTED), None) is None

    def propagate(self, most: int) -> None:
        """Report the sizes of up to ``most`` directories to their parents."""
        while most > 0 and (directories := self.unreported(most)):
            most -= len(directories)
            for directory in reversed(directories):  # a child is usually newer than its parent
                self._kv.delete(keys.numbered(keys.UNREPORTED, directory))
                self._report(directory)

    def unreported(self, most: int) -> list[int]:
        """Up to ``most`` directories whose sizes may differ from what they have reported."""
        marks = zip(range(most), self._kv.scan(keys.UNREPORTED), strict=False)
        return [keys.last_number(key) for _, (key, _) in marks]

    def difference(self, directory: int) -> list[int]:
        """The part of a directory's size that it has not reported to its parent."""
        row = self.counters.get(_key(directory))
        return [size - reported for size, reported in zip(row, row[WIDTH:], strict=False)]

    def _report(self, directory: int) -> None:
        more = self.difference(directory)
        if any(more):
            self.counters.add(_key(directory), more, first=WIDTH)
            self.add(self._back_references.primary_directory(directory), more)


def _key(directory: int) -> bytes:
    return keys.numbered(keys.TREE_SIZE, directory)


class UsageCounting:
    """Updates the derived records."""

    def __init__(
        self,
        kv: KeyValue,
        back_references: BackReferences,
        sizes: TreeSizes,
        owners: OwnerUsage,
    ) -> None:
        self._kv = kv
        self._back_references = back_references
        self._sizes = sizes
        self._owners = owners

    def inode_changes(self, number: int, new: Inode | None) -> None:
        """Account for an inode that is about to be written, or deleted (None)."""
        old = self._stored(number)
        if old is None or new is None or _charged(old) != _charged(new):
            self._charge(number, old, new)
        if old is None or new is None or size_of(old) != size_of(new):
            self._resize(number, old, new)

    def trash_changes(self, number: int, *, is_trashed: bool) -> None:
        """Account for an inode that is about to enter or leave the trash."""
        inode = self._stored(number)
        if inode is not None and self._is_trashed(number) != is_trashed:
            self._owners.count(inode, -1 if is_trashed else 1)

    def name_changes(self, number: int, directory: int, cookie: int, name: bytes | None) -> None:
        """Account for an inode that gains a name, or loses it (None)."""
        references = self._back_references
        inode = self._stored(number)
        before = 0 if inode is None else references.primary_directory(number)
        references.set(number, directory, cookie, name)
        if inode is None or (after := references.primary_directory(number)) == before:
            return
        for size in filter(any, self._sizes_of(inode)):
            self._sizes.add(before, size, -1)
            self._sizes.add(after, size)

    def _sizes_of(self, inode: Inode) -> list[Sequence[int]]:
        """What an inode adds to the size of its primary directory: what lies below, and itself."""
        below = [self._sizes.reported(inode.number)] if inode.kind is Kind.DIRECTORY else []
        return [*below, size_of(inode)]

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
