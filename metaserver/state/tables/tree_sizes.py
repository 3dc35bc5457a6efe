"""Recursive sizes of directories, for `tidefs du`.

An inode counts in the directory of its primary link, so a change updates one directory. Each
directory also remembers the size that it has *reported* to its parent. ``propagate`` reports the
differences, a bounded number in each entry of the log, so ancestors lag behind (as the recursive
statistics of CephFS do). A directory that moves takes its reported size along, in constant time.

Invariant: the size of a directory is the sum of its inodes and of what its subdirectories have
reported. Snapshots do not preserve these records, and a change of them recalls no lease.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ....fs.attributes import Kind, occupied_bytes
from .. import keys
from ..kv import KeyValue
from .back_references import BackReferences
from .counters import Counters
from .inode import Inode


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
