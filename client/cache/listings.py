"""Caches directory listings, in pages.

A page is valid while its directory has the version at which it was read. The caller must check that
version, and the validity of the entries' attributes. A page with expired attributes is read again,
which revalidates all of them with one request.

No call blocks.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from ...fs.limits import LISTED_ENTRIES_MAX
from ...fs.messages.meta import DirectoryEntry

TINY_DIRECTORY_ENTRIES = 32
"""The listing of a directory with at most this many entries costs little more than a lookup."""
SMALL_DIRECTORY_ENTRIES = 256
"""A directory with at most this many entries is listed at its first lookup."""
LOOKUPS_MIN = 5
TURN_WEIGHT = 16
"""The weight of a lookup during the turn of a writer. Each lookup there waits for the write-back
log too, so on a long link the turn would end before a later lookup could begin the listing."""
CONTENDED_WEIGHT = 4
"""A lookup in a contended directory counts this often, because a turn has time for only a few."""
ENTRIES_PER_LOOKUP = 64
"""A listing costs a few microseconds per entry; a lookup costs a few hundred."""
NAMES_LISTED_MAX = 16_384
DIRECTORIES_COUNTED_MAX = 64


_AFTER = attrgetter("after")
_COOKIE = attrgetter("cookie")


class Page(NamedTuple):
    """The entries after the cookie ``after``, in order. ``end``: this is the last page. ``names``:
    the number of entries in the directory."""

    after: int
    entries: list[DirectoryEntry]
    end: bool
    inodes: list[int]
    names: int

    @property
    def last(self) -> int:
        """The cookie after which the next page begins."""
        return self.entries[-1].cookie if self.entries else self.after

    def covers(self, cookie: int) -> bool:
        """Whether the page has the entry after ``cookie``, even if that cookie's entry is
        deleted."""
        return self.after <= cookie and (self.end or cookie < self.last)

    def behind(self, cookie: int) -> list[DirectoryEntry]:
        """The entries after a cookie that the page covers."""
        return self.entries[bisect_right(self.entries, cookie, key=_COOKIE) :]


class _Listing:
    """The cached ``pages``, sorted by their start. Pages may overlap; the later page then extends
    further, because all have the same length."""

    __slots__ = ("pages", "version")

    def __init__(self, version: int) -> None:
        self.version = version
        self.pages: list[Page] = []


class Listings:
    """Pages of all directories; the least recently used directory is evicted first."""

    def __init__(self, capacity: int = LISTED_ENTRIES_MAX) -> None:
        self._capacity = capacity
        self._count = 0
        self._listings: OrderedDict[int, _Listing] = OrderedDict()

    def put(self, inode: int, version: int, page: Page) -> None:
        """Cache a page of a directory at ``version``."""
        listing = self._listings.get(inode)
        if listing is None or listing.version != version:
            self.forget(inode)
            listing = self._listings[inode] = _Listing(version)
        at = bisect_right(listing.pages, page.after, key=_AFTER)
        if not at or listing.pages[at - 1].after < page.after:
            listing.pages.insert(at, page)
            self._count += len(page.entries)
        while self._count > self._capacity:
            self.forget(next(iter(self._listings)))

    def get(self, inode: int, version: int, cookie: int) -> Page | None:
        """A page that covers ``cookie``, when the directory is at ``version``."""
        listing = self._listings.get(inode)
        if listing is None or listing.version != version:
            return None
        self._listings.move_to_end(inode)
        at = bisect_right(listing.pages, cookie, key=_AFTER)
        return listing.pages[at - 1] if at and listing.pages[at - 1].covers(cookie) else None

    def version(self, inode: int) -> int | None:
        """The version of the cached pages."""
        listing = self._listings.get(inode)
        return None if listing is None else listing.version

    def inodes(self, inode: int) -> Iterator[int]:
        """The inodes of all entries in cached pages of a directory."""
        listing = self._listings.get(inode)
        pages = () if listing is None else listing.pages
        return chain.from_iterable(page.inodes for page in pages)

    def forget(self, inode: int) -> None:
        """Drop all pages of a directory."""
        listing = self._listings.pop(inode, None)
        if listing is not None:
            self._count -= sum(len(page.entries) for page in listing.pages)


class Lookups:
    """Counts lookups per directory, to detect when one listing is cheaper than further lookups."""

    def __init__(self) -> None:
        self._counts: OrderedDict[int, tuple[int, int | None]] = OrderedDict()

    def should_list(
        self, directory: int, names: int, recalled_ns: int | None = None, *, writes: bool = False
    ) -> bool:
        """Count a lookup in a directory of ``names`` entries. Return whether to list it now.
        Each recall restarts the count, since a listing would not outlast the next one.
        ``writes``: the mount holds the write lease."""
        count, since_ns = self._counts.pop(directory, (0, None))
        count = count + 1 if since_ns == recalled_ns else 1
        contended_weight = TURN_WEIGHT if writes else CONTENDED_WEIGHT
        weight = count if recalled_ns is None else count * contended_weight
        listed = min(weight * ENTRIES_PER_LOOKUP, NAMES_LISTED_MAX)
        if weight >= LOOKUPS_MIN and names <= listed:
            return True
        self._counts[directory] = count, recalled_ns
        if len(self._counts) > DIRECTORIES_COUNTED_MAX:
            self._counts.popitem(last=False)
        return False
