"""Counts of very many things, compared in little memory.

To find out whether each inode has as many names as it says, both sides are added up: a hash of the
inode's number, times how often it was counted. For whole ranges of inodes the sums of both sides
are equal if all counts are, and otherwise almost never. Only inodes in other ranges are counted one
by one, in a second pass.
"""

from collections import defaultdict

RANGES_MAX = 1 << 16
COUNTED_MAX = 1 << 19
"""So many inodes are counted one by one."""
_SALT = 0x5F1C


class Tally:
    """The difference between two counts of each inode."""

    def __init__(self, numbers_end: int) -> None:
        """All inode numbers are below ``numbers_end``."""
        self._span = numbers_end // RANGES_MAX + 1
        self._sums: defaultdict[int, int] = defaultdict(int)
        self._suspects: set[int] = set()
        self._unequal: frozenset[int] = frozenset()

    def add(self, inode: int, count: int) -> None:
        """Count an inode; with a negative number on the other side."""
        self._sums[inode // self._span] += count * hash((inode, _SALT))

    def suspect(self, inode: int) -> None:
        """Count this one in any case."""
        self._suspects.add(inode // self._span)

    def __contains__(self, inode: int) -> bool:
        """Whether the counts of an inode may differ, as far as they can be counted one by one."""
        return inode // self._span in self._unequal

    def compare(self) -> list[range]:
        """Everything is counted. The ranges of inodes whose counts may differ, in order."""
        found = {place for place, difference in self._sums.items() if difference} | self._suspects
        some = sorted(found)[: COUNTED_MAX // self._span + 1]
        self._unequal = frozenset(some)
        return [range(place * self._span, (place + 1) * self._span) for place in some]
