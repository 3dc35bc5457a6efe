"""Decides whether an inode is below a directory, by walking from the inode towards the root. Does
no I/O.

Directories store their parents. Other inodes need back references. All work is bounded, so the
result can be UNDECIDED.
"""

from collections.abc import Callable, Iterator
from enum import Enum, auto

from ...fs.attributes import Kind
from . import keys
from .tables.back_references import Link
from .tables.catalog import Tables
from .tables.inode import Inode

DEPTH_MAX = 2_048
"""The most levels that a path of PATH_MAX bytes can have."""
LINKED_DIRECTORIES_MAX = 16
"""The number of directories that are examined for an inode with hard links."""
STEPS_MAX = 5_000
"""The maximum number of directories and links that one ``Ancestry`` reads."""


class Reach(Enum):
    """Whether an inode can be reached from a directory."""

    REACHED = auto()
    OUTSIDE = auto()
    """Unreachable, or reachable only through a directory without search permission."""
    UNDECIDED = auto()


class Ancestry:
    """The subtree of one directory. It reads each directory once, so use it for one request."""

    def __init__(
        self,
        tables: Tables,
        top: int,
        *,
        volume: int = 0,
        may_search: Callable[[Inode], bool] = lambda directory: True,
    ) -> None:
        """``top`` 0: any directory that is its own parent. ``volume``: the subtree ends at the
        roots of other volumes; 0: it includes them."""
        self.steps = 0
        self._tables = tables
        self._top = top
        self._volume = volume
        self._may_search = may_search
        self._known: dict[int, Reach] = {}

    def of(self, inode: Inode, likely_directory: int = 0) -> Reach:
        """Return the best result among the links of an inode. A link in ``likely_directory`` is
        examined first."""
        if self._is_top(inode):
            return Reach.REACHED
        if inode.kind is Kind.DIRECTORY:
            return self.inside(inode.mounted_in) if inode.links else Reach.OUTSIDE
        best = Reach.OUTSIDE
        for count, directory in enumerate(self._directories_of(inode.number, likely_directory)):
            if count > LINKED_DIRECTORIES_MAX:
                return Reach.UNDECIDED
            reach = self.inside(directory)
            if reach is Reach.REACHED:
                return reach
            if reach is Reach.UNDECIDED:
                best = reach
            if self.steps >= STEPS_MAX:
                return Reach.UNDECIDED
        return best

    def inside(self, directory: int) -> Reach:
        """Return the result for the entries of a directory."""
        walked: list[Inode] = []
        while (reach := self._known.get(directory)) is None:
            if len(walked) == DEPTH_MAX or self.steps >= STEPS_MAX:
                return Reach.UNDECIDED
            self.steps += 1
            found = self._tables.inodes.get(directory)
            if found is None or not found.links or self._volume not in (0, found.volume):
                reach = self._known[directory] = Reach.OUTSIDE
                break
            walked.append(found)
            if self._is_top(found):
                reach = Reach.REACHED
                break
            directory = found.mounted_in
        for found in reversed(walked):
            if reach is Reach.REACHED and not self._may_search(found):
                reach = Reach.OUTSIDE
            self._known[found.number] = reach
        return reach

    def _is_top(self, inode: Inode) -> bool:
        return inode.number == (self._top or inode.parent)

    def _directories_of(self, inode: int, likely: int) -> Iterator[int]:
        """Yield the directories that link to an inode, skipping further links in each directory."""
        if likely and self._next_directory(inode, likely - 1) == likely:
            yield likely
        directory = 0
        while directory := self._next_directory(inode, directory):
            yield directory

    def _next_directory(self, inode: int, after: int) -> int:
        self.steps += 1
        links = self._tables.back_references.of(inode, Link(after, keys.NUMBER_MAX, b""))
        return next((link.directory for link in links), 0)


def may_be_in_snapshot(tables: Tables, inode: int, directory: int) -> bool:
    """Whether a snapshot of the directory, if created now, could contain the file."""
    file = tables.inodes.get(inode)
    top = tables.inodes.get(directory)
    if file is None or top is None or file.volume != top.volume or not file.links:
        return False
    ancestry = Ancestry(tables, directory, volume=top.volume)
    return ancestry.of(file) is not Reach.OUTSIDE
