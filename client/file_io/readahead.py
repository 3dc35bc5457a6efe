"""When to read ahead, and how far: in a file, and from one small file to the next. Pure.

The window within a file is for mode ``nfs``. Under promises the kernel reads ahead, as far as
``client/mount/process.py`` tells it.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from ...fs.limits import CACHE_BLOCK_BYTES, CHECKSUM_BLOCK_BYTES, READ_AHEAD_BYTES
from ..cache.intervals import Range

FIRST_WINDOW_BYTES = 2 * CACHE_BLOCK_BYTES
RANDOM_UNIT_BYTES = 4096


FILES_IN_A_ROW = 4
"""After so many small files of one directory, the next ones are fetched too."""


class ReadAhead:
    """The read-ahead window of one open file.

    A reader that continues where it stopped is sequential: each time its window is doubled, up to
    READ_AHEAD_BYTES. A jump closes it. Small steps forward count as sequential, since the kernel's
    own read-ahead asks out of order.
    """

    __slots__ = ("_ahead", "_next", "_window")

    def __init__(self) -> None:
        self._next = 0
        self._window = 0
        self._ahead = 0

    def follow(self, offset: int, length: int) -> Range | None:
        """A read takes place: the range behind it to fetch now, None for a random reader.

        There is a new range only when half of the last one was used, so that fetches stay large.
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
        """To which unit a missing range of a file of that size is rounded.

        If the file easily fits the cache, a random reader gets the whole checksum block, which its
        chunkserver reads and verifies anyway: so the file is cached soon.
        """
        if self._window:
            return CACHE_BLOCK_BYTES
        return CHECKSUM_BLOCK_BYTES if size <= cache_bytes // 2 else RANDOM_UNIT_BYTES


class DirectoryReadAhead:
    """Finds the small files that will be read next, as grep(1) or a compiler reads a directory."""

    def __init__(self, names: Callable[[int], Iterable[int]]) -> None:
        """``names``: the inodes that are known in a directory, in its order."""
        self._names = names
        self._directory = 0
        self._count = 0
        self._next: Iterator[int] = iter(())
        self._is_walk = False
        """Whether whole directories are read one after the other."""
        self._fetched = 0
        """How many files of the directory were fetched ahead."""
        self._unread: set[int] = set()
        """Those of them that nobody has read yet."""

    def next_in(self, directory: int) -> Iterator[int]:
        """One more file of the directory was read, and had to be fetched: those to fetch with it.

        Each inode comes once. When that does not help they all come again, less and less often: at
        each power of two of the count. If it helped in the directory before, they come at once.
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
        """These files were fetched ahead."""
        self._fetched += len(inodes)
        self._unread.update(inodes)

    def was_read(self, inode: int) -> None:
        """Somebody reads a file, which was there."""
        self._unread.discard(inode)
