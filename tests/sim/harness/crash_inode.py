"""One file of a ``CrashDisk``: its pages in the page cache and on stable storage."""

from tidefs.fs.ports.randomness import Randomness

PAGE_BYTES = 4096
SECTOR_BYTES = 512


def pages_of(start: int, stop: int) -> range:
    """The pages that hold the bytes from ``start`` to ``stop``."""
    return range(start // PAGE_BYTES, -(-stop // PAGE_BYTES))


class Inode:
    """The data of one file, in the page cache and on stable storage."""

    def __init__(self) -> None:
        self.cache = bytearray()
        self.stable = bytearray()
        self.dirty: dict[int, int] = {}  # page -> number of its last write
        self.allocated: set[int] = set()
        self.writes = 0
        self.unwritten: set[int] = set()
        """The clean pages whose write-back has failed."""
        self.unreadable: set[int] = set()
        """The pages with a bad sector."""
        self.errors = 0
        """The number of failed write-backs."""
        self.reported = 0
        """The number of those that a file opened now is not told about."""
        self.opens = 0

    def touch(self, start: int, stop: int) -> None:
        """Mark the bytes from ``start`` to ``stop`` as dirty."""
        self.writes += 1
        for page in pages_of(start, stop):
            self.dirty[page] = self.writes
            self.unwritten.discard(page)

    def resize(self, length: int) -> None:
        """Set the size in the page cache; an extension reads as zeros."""
        old = len(self.cache)
        if length < old:
            self.touch(length, max(old, len(self.stable)))
            del self.cache[length:]
            last = -(-length // PAGE_BYTES)
            self.allocated = {page for page in self.allocated if page < last}
            self.unreadable = {page for page in self.unreadable if page < last}
        else:
            self.cache.extend(bytes(length - old))

    def page(self, page: int) -> bytes:
        """One page of the cache, padded with zeros beyond the end of the file."""
        return _page(self.cache, page)

    def commit(self, length: int, pages: dict[int, tuple[int, bytes]]) -> None:
        """Put ``pages`` (write number, content) and the size on stable storage."""
        _resize(self.stable, length)
        for page, (_write, content) in pages.items():
            _put(self.stable, page, content)
        self.clean(pages)

    def dirty_pages(self) -> dict[int, tuple[int, bytes]]:
        """The write number and the content of each dirty page."""
        return {page: (write, self.page(page)) for page, write in self.dirty.items()}

    def fail(self, pages: dict[int, tuple[int, bytes]]) -> None:
        """Mark ``pages`` as clean without writing them."""
        self.clean(pages)
        self.unwritten.update(page for page in pages if page not in self.dirty)

    def evict(self) -> None:
        """Drop the clean pages. If nothing uses the inode, drop it too, with its error."""
        for page in self.unwritten:
            _put(self.cache, page, _page(self.stable, page))
        self.unwritten.clear()
        if not self.opens and not self.dirty:
            self.reported = self.errors

    def clean(self, pages: dict[int, tuple[int, bytes]]) -> None:
        """Mark ``pages`` as clean, unless they were changed meanwhile."""
        for page, (write, _content) in pages.items():
            if self.dirty.get(page) == write:
                del self.dirty[page]

    def crash(self, randomness: Randomness) -> None:
        """Determine the content of stable storage after a power loss."""
        self.stable = self._survivor(randomness)
        self.cache = bytearray(self.stable)
        self.dirty.clear()
        self.unwritten.clear()
        self.reported = self.errors
        self.allocated = set(range(-(-len(self.cache) // PAGE_BYTES)))

    def _survivor(self, randomness: Randomness) -> bytearray:
        old, new = len(self.stable), len(self.cache)
        length = old
        if old != new:
            between = min(old, new) + randomness.below(abs(old - new) + 1)
            length = (old, new, between)[randomness.below(3)]
        left = bytearray(self.stable)
        _resize(left, length)
        for page in sorted(self.dirty):
            fate = randomness.below(3)
            if fate == 1:
                _put(left, page, self.page(page))
            elif fate == 2:
                _put(left, page, _torn(_page(left, page), self.page(page), randomness))
        return left


def _resize(content: bytearray, length: int) -> None:
    if length < len(content):
        del content[length:]
    else:
        content.extend(bytes(length - len(content)))


def _page(content: bytearray, page: int) -> bytes:
    return bytes(content[page * PAGE_BYTES : (page + 1) * PAGE_BYTES]).ljust(PAGE_BYTES, b"\0")


def _put(content: bytearray, page: int, new: bytes) -> None:
    """Write a page, as far as the file reaches."""
    start = page * PAGE_BYTES
    stop = min(start + PAGE_BYTES, len(content))
    if start < stop:
        content[start:stop] = new[: stop - start]


def _torn(old: bytes, new: bytes, randomness: Randomness) -> bytes:
    return b"".join(
        (new if randomness.below(2) else old)[at : at + SECTOR_BYTES]
        for at in range(0, PAGE_BYTES, SECTOR_BYTES)
    )
