"""Remembers names in four bytes each, to tell which names a large directory does not have."""

from array import array
from bisect import bisect_left, insort
from collections.abc import Iterable
from zlib import crc32

BUCKETS = 1_024
"""They keep the arrays short, so that an insertion moves little."""


class EvictedNames:
    """A set that may also contain names that were never added: one in 4,000 at a million names."""

    def __init__(self) -> None:
        self._buckets: dict[int, array[int]] = {}

    def __contains__(self, name: bytes) -> bool:
        checksum = crc32(name)
        bucket = self._buckets.get(checksum % BUCKETS, ())
        at = bisect_left(bucket, checksum)
        return at < len(bucket) and bucket[at] == checksum

    def update(self, names: Iterable[bytes]) -> None:
        for name in names:
            if name not in self:
                checksum = crc32(name)
                insort(self._buckets.setdefault(checksum % BUCKETS, array("I")), checksum)
