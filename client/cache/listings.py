"""Caches listings of directories, in pages.

A page is valid as long as its directory has the version at which it was read. The caller must check
that version, and whether the attributes of the entries are still valid: a page with outdated ones
is read anew, which renews them all with one request.

Nothing here waits.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from ...fs.limits import LISTED_ENTRIES_MAX
from ...fs.messages.meta import DirectoryEntry

NAMES_OF_ONE_LOOKUP = 32
"""A directory with so few is listed when the first name in it is looked up."""
LOOKUPS_MIN = 5
NAMES_A_LOOKUP = 64
"""A listing costs a few microseconds a name, a lookup some hundred."""
NAMES_LISTED_MAX = 16_384
DIRECTORIES_COUNTED_MAX = 64


_AFTER, _COOKIE = attrgetter("after"), attrgetter("cookie")


class Page(NamedTuple):
    """The entries after the cookie ``after``, in order. ``end``: these are the last ones.
    ``names``: how many entries the directory has."""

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
        """Whether it has the entry after ``cookie``, also if the name with that cookie is gone."""
        return self.after <= cookie and (self.end or cookie < self.last)

    def behind(self, cookie: int) -> list[DirectoryEntry]:
        """Its entries after a cookie that it covers."""
        return self.entries[bisect_right(self.entries, cookie, key=_COOKIE) :]


class _Listing:
    """``pages`` in the order in which they begin. They may overlap; then the later one goes
    further, as all have the same length."""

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
        """A page of a directory at ``version``."""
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
        """All pages of a directory."""
        listing = self._listings.pop(inode, None)
        if listing is not None:
            self._count -= sum(len(page.entries) for page in listing.pages)


class Lookups:
    """Counts lookups in each directory: a listing costs less than many of them, if it is not too
    long."""

    def __init__(self) -> None:
        self._counts: OrderedDict[int, int] = OrderedDict()

    def go_on(self, directory: int, names: int) -> bool:
        """One more lookup in a directory with so many names; whether to list it now."""
        count = self._counts.pop(directory, 0) + 1
        listed = min(count * NAMES_A_LOOKUP, NAMES_LISTED_MAX)
        if count >= LOOKUPS_MIN and names <= listed:
            return True
        self._counts[directory] = count
        if len(self._counts) > DIRECTORIES_COUNTED_MAX:
            self._counts.popitem(last=False)
        return False
