"""Decides when and how far to read ahead, within a file and across small files. Pure.

The window within a file is for mode ``nfs``. Under leases the kernel reads ahead, by the amount
that ``client/mount/process.py`` configures.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from ...fs.limits import CACHE_BLOCK_BYTES, CHECKSUM_BLOCK_BYTES, READ_AHEAD_BYTES
from ..cache.intervals import Range

FIRST_WINDOW_BYTES = 2 * CACHE_BLOCK_BYTES
RANDOM_UNIT_BYTES = 4096


FILES_IN_A_ROW = 4
"""After this many small files of one directory were read, the following files are prefetched."""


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


class DirectoryReadAhead:
    """Predicts the small files that a program such as grep(1) or a compiler will read next."""

    def __init__(self, names: Callable[[int], Iterable[int]]) -> None:
        """``names`` returns the known inodes of a directory, in directory order."""
        self._names = names
        self._directory = 0
        self._count = 0
        self._next: Iterator[int] = iter(())
        self._is_walk = False
        """Whether whole directories are read one after the other."""
        self._fetched = 0
        """How many files of the directory were fetched ahead."""
        self._unread: set[int] = set()
        """The prefetched files that have not been read yet."""

    def next_in(self, directory: int) -> Iterator[int]:
        """Record a cache miss on a file of the directory, and return the files to prefetch.

        Each inode is returned once. If misses continue, all are returned again whenever the number
        of misses reaches a power of two. If prefetching helped in the previous directory, it starts
        at the first miss.
        """
        if directory != self._directory:
            self._enter(directory)
        self._count += 1
        is_row = self._count >= FILES_IN_A_ROW and self._count & (self._count - 1) == 0
        if is_row or (self._is_walk and self._count == 1):
            self._next = iter(list(self._names(directory)))
        return self._next

    def _enter(self, directory: int) -> None:
        if self._fetched:
            self._is_walk = 2 * len(self._unread) <= self._fetched
        elif self._count > 1:
            self._is_walk = True
        self._directory, self._count, self._next = directory, 0, iter(())
        self._fetched = 0
        self._unread.clear()

    def fetched(self, inodes: Sequence[int]) -> None:
        """Record that these files were prefetched."""
        self._fetched += len(inodes)
        self._unread.update(inodes)

    def was_read(self, inode: int) -> None:
        """Record a read of a file that was already cached."""
        self._unread.discard(inode)
