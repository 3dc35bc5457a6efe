"""Compares two counts for each of very many inodes, in little memory.

To check that each inode has as many names as links, each side sums a hash of the inode number
multiplied by the count. For a range of inodes, the two sums are equal if all counts are equal, and
otherwise almost never. Only the inodes in unequal ranges are counted individually, in a second
pass.
"""

from collections import defaultdict

RANGES_MAX = 1 << 16
COUNTED_MAX = 1 << 19
"""The maximum number of inodes that are counted individually."""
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
        """Add to the count of an inode. The other side adds negative counts."""
        self._sums[inode // self._span] += count * hash((inode, _SALT))

    def suspect(self, inode: int) -> None:
        """Include an inode in the second pass, whatever the sums are."""
        self._suspects.add(inode // self._span)

    def __contains__(self, inode: int) -> bool:
        """Whether the second pass covers an inode: its counts may differ, and it is within the
        limit."""
        return inode // self._span in self._unequal

    def compare(self) -> list[range]:
        """After the first pass, return the ranges of inodes whose counts may differ, in order."""
        found = {bucket for bucket, difference in self._sums.items() if difference} | self._suspects
        some = sorted(found)[: COUNTED_MAX // self._span + 1]
        self._unequal = frozenset(some)
        return [range(bucket * self._span, (bucket + 1) * self._span) for bucket in some]
