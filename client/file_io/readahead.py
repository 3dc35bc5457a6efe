"""Decides when and how far to read ahead within a file. Pure.

The window is for mode ``nfs``. Under leases the kernel reads ahead, by the amount
that ``client/mount/process.py`` configures.
"""

import msgspec

from ...fs.limits import CACHE_BLOCK_BYTES, CHECKSUM_BLOCK_BYTES, READ_AHEAD_BYTES
from ..cache.intervals import Range

FIRST_WINDOW_BYTES = 2 * CACHE_BLOCK_BYTES
RANDOM_UNIT_BYTES = 4096


class ReadAhead(msgspec.Struct):
    """The read-ahead window of one open file.

    A reader that continues where it stopped is sequential, and its window doubles each time, up to
    READ_AHEAD_BYTES. A seek resets the window. Small forward steps count as sequential, since the
    kernel's own read-ahead sends requests out of order.
    """

    _next: int = 0
    _window: int = 0
    _ahead: int = 0

    def follow(self, offset: int, length: int) -> Range | None:
        """Record a read, and return the range to prefetch; None for a random reader.

        A new range is returned only once half of the last was used, so that fetches stay large.
        """
        end = offset + length
        if abs(offset - self._next) > max(self._window, FIRST_WINDOW_BYTES):
            self._next, self._window, self._ahead = end, 0, end
            return None
        self._next = max(self._next, end)
        if self._ahead - end > self._window // 2:
            return None
        self._window = min(max(2 * self._window, FIRST_WINDOW_BYTES), READ_AHEAD_BYTES)
        start = max(self._ahead, end)
        self._ahead = end + self._window
        return (start, self._ahead) if start < self._ahead else None

    def unit_bytes(self, size: int, cache_bytes: int) -> int:
        """The unit to which a missing range is rounded, in a file of this size.

        If the file easily fits in the cache, a random reader fetches whole checksum blocks, which
        the chunkserver reads and verifies anyway. The file is then soon cached.
        """
        if self._window:
            return CACHE_BLOCK_BYTES
        return CHECKSUM_BLOCK_BYTES if size <= cache_bytes // 2 else RANDOM_UNIT_BYTES
