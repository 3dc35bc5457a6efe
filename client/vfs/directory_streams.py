"""Directory streams (POSIX): the position in a listing, and where it ends.

A stream returns names in the order of their creation. A renamed entry moves to the end, so a
program that renames what it reads could loop for ever. A stream therefore returns no more names
than the directory had when the stream began; the names that existed then and still exist come
first. (POSIX does not specify whether later names are returned.) After seekdir(3) the count starts
again. Nothing here waits.
"""

from typing import NamedTuple

import trio

from ...fs.limits import LISTED_AT_ONCE_MAX
from ...fs.messages.meta import DirectoryEntry
from ..cache.listings import Page


class NewPage(NamedTuple):
    """A page from the servers, the version of its directory, and the collection of names to which
    its names were added (`client/cache/dentries.py`)."""

    version: int
    collection: int
    page: Page


class PageAhead:
    """The prefetched page after ``cookie``. ``page`` is None if the fetch failed."""

    __slots__ = ("arrived", "cookie", "page")

    def __init__(self, cookie: int) -> None:
        self.cookie = cookie
        self.arrived = trio.Event()
        self.page: NewPage | None = None


class DirectoryStream:
    """One directory stream. It retains only the page that was read last.

    ``version``: the directory's version when the stream began at the start; 0 if the pages so far
    are of several versions, or some of their names were evicted. ``collection``: where the names
    are cached. ``listed``: the version at which the last page was valid.
    """

    __slots__ = ("_left", "_page", "collection", "listed", "version")

    def __init__(self) -> None:
        self.version = 0
        self.collection = 0
        self.listed = 0
        self._page: Page | None = None
        self._left = 0
        """How many names may still follow the page."""

    def behind(self, cookie: int) -> list[DirectoryEntry] | None:
        """The next entries after ``cookie``; None if another page is needed."""
        page = self._page
        if page is None or not page.covers(cookie):
            return None
        return page.behind(cookie)[:LISTED_AT_ONCE_MAX]

    @property
    def entries(self) -> int:
        """The number of entries that the directory had when the page was read."""
        return 0 if self._page is None else self._page.names

    def ends_at(self, cookie: int) -> bool:
        """Whether ``cookie`` is where the page ends."""
        return self._page is not None and self._page.last == cookie

    def advance(self, cookie: int, page: Page) -> Page:
        """Advance to a page that covers ``cookie``. Returns the part of the page that is shown."""
        pending = len(page.behind(cookie))
        left = self._left if cookie and self.ends_at(cookie) else page.names
        if pending >= left:
            shown = len(page.entries) - pending + left
            page = page._replace(entries=page.entries[:shown], end=True)
        self._left = left - pending
        self._page = page
        return page
