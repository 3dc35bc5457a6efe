"""Indexes large containers by size: an edit seldom changes the size of a large file by much."""

from heapq import nsmallest
from itertools import count

from sortedcontainers import SortedDict

from ....fs.limits import DELTA_MAX_BYTES, DELTA_MIN_BYTES
from ..container import Container

NEIGHBOURS = 32
"""The number of containers that are considered on each side of a size."""
RETIRED_PART = 4
"""Containers of removed files take at most this fraction (1/n) of the cache."""


def is_large(data_bytes: int) -> bool:
    """Whether a file with this much data takes part in delta transfers."""
    return DELTA_MIN_BYTES <= data_bytes <= DELTA_MAX_BYTES


def is_similar(size: int, other: int) -> bool:
    """Whether a file of one size is worth trying as the basis for another file."""
    return size <= 2 * other and other <= 2 * size


class BySize:
    """The complete large containers of a mount, including those of remotely removed files."""

    def __init__(self) -> None:
        self._sorted = SortedDict()
        self._keys: dict[Container, tuple[int, int]] = {}
        self._numbers = count()
        self._retired: dict[Container, None] = {}
        """The containers of removed files, oldest first."""

    def add(self, container: Container) -> None:
        """Index a complete container at its current size."""
        self.discard(container)
        if is_large(container.data.bytes):
            key = self._keys[container] = container.size, -next(self._numbers)
            self._sorted[key] = container

    def discard(self, container: Container) -> None:
        """Remove a container from the index."""
        self._retired.pop(container, None)
        key = self._keys.pop(container, None)
        if key is not None:
            del self._sorted[key]

    def retire(self, container: Container, cache_bytes: int) -> list[Container]:
        """Record that the file of a container was removed. Return the containers of removed files
        that are not worth keeping, which may include this one."""
        if container not in self._keys or container.data.bytes > cache_bytes // RETIRED_PART:
            return [container]
        self._retired[container] = None
        excess = sum(retired.data.bytes for retired in self._retired) - cache_bytes // RETIRED_PART
        needless = []
        for oldest in self._retired:
            if excess <= 0:
                break
            needless.append(oldest)
            excess -= oldest.data.bytes
        return needless

    def near(self, size: int) -> list[Container]:
        """Containers of similar size: the nearest first, and of equal ones the newest."""
        at = self._sorted.bisect_left((size,))
        keys = self._sorted.islice(max(0, at - NEIGHBOURS), at + NEIGHBOURS)
        nearest = nsmallest(NEIGHBOURS, keys, key=lambda key: (abs(key[0] - size), key[1]))
        return [self._sorted[key] for key in nearest if is_similar(size, key[0])]
