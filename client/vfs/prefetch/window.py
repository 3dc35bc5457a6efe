"""Decides how much may be prefetched for a program that walks a tree.

Prefetching costs bandwidth and memory, and its leases make other clients wait for recalls. So the
program must earn it: each item that it needs earns credit for a multiple of its size. When the
program stops, prefetching stops too. Nothing here waits.
"""

from collections import OrderedDict

from ....fs.limits import PREFETCH_GROWTH, PREFETCH_PAUSE_MS
from ....fs.ports.clock import Clock
from ...cache.attributes import NS_PER_MS

UNUSED_MAX = 8_192
DOUBT_MAX = 12
TRIAL_MISSES = 32
"""Beyond DOUBT_MAX misses that no hits make up for, only one in this many misses earns credit."""
PARTS = 8
"""To keep requests large, a growing window is refilled when half of it was used, and a full window
when this fraction of it is free."""


class PrefetchWindow:
    """The items that were prefetched beyond the walk's position. Sizes have the caller's unit."""

    def __init__(self, clock: Clock, size_max: int) -> None:
        self.unused: OrderedDict[int, tuple[int, int]] = OrderedDict()
        """By inode, for each prefetched item that was not needed yet: its size, and the total size
        of all items up to it."""
        self._clock = clock
        self._size_max = size_max
        self._credit = 0
        self._doubt = 0
        """The number of misses that hits have not made up for."""
        self._fetched = 0
        """The total size of all items."""
        self._reached = 0
        """The walk's position: the total size up to the furthest item that it has needed."""
        self._pauses_ns = 0

    def is_new_walk(self) -> bool:
        """Record activity. After a pause, discard the evidence and return True."""
        now_ns = self._clock.monotonic_ns()
        is_new = now_ns >= self._pauses_ns
        self._pauses_ns = now_ns + PREFETCH_PAUSE_MS * NS_PER_MS
        if is_new:
            self.close()
        return is_new

    def close(self) -> None:
        """Discard all credit."""
        self.unused.clear()
        self._credit, self._doubt, self._reached = 0, 0, self._fetched

    @property
    def space(self) -> int:
        """The size that should be prefetched now; 0 while it would make only a small request."""
        ahead = self._fetched - self._reached
        space = min(self._credit, self._size_max - ahead)
        return space if space >= min(PREFETCH_GROWTH * ahead, self._size_max // PARTS) else 0

    def fetched(self, inode: int, size: int) -> None:
        """Record a prefetched item."""
        self._credit -= size
        self._fetched += size
        self.unused[inode] = size, self._fetched
        if len(self.unused) > UNUSED_MAX:
            self.unused.popitem(last=False)

    def hit(self, inode: int) -> None:
        """Record that the walk has needed an ``unused`` item. It has passed the earlier ones."""
        size, position = self.unused.pop(inode)
        self._reached = max(self._reached, position)
        self.predicted(size)

    def predicted(self, size: int) -> None:
        """Record that the walk has needed an item that was requested ahead."""
        self._doubt = max(0, min(self._doubt, DOUBT_MAX) - PREFETCH_GROWTH)
        self._credit = min(self._credit + PREFETCH_GROWTH * size, self._size_max)

    def missed(self, size: int) -> bool:
        """Record that the walk has needed an item that was not predicted. Returns whether to
        prefetch after it: for a program that works in random order, only now and then."""
        self._doubt += 1
        self._reached = self._fetched
        self._credit //= 2
        if self._doubt > DOUBT_MAX and self._doubt % TRIAL_MISSES:
            return False
        self._credit = min(self._credit + PREFETCH_GROWTH * size, self._size_max)
        return True
