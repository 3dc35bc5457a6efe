"""Predicts which directories a program that walks a tree will list next.

Such a program lists a directory, then a subdirectory, and so on, and each listing is a round trip.
Once it has descended one level, the next listings are prefetched, several at a time. Nothing here
waits.
"""

from collections import OrderedDict, deque

from ...fs.attributes import Kind
from ..cache.dentries import DentryCache
from ..cache.listings import Listings, Page
from .directory_streams import PageAhead

AHEAD_MAX = 8
"""The number of listings that are prefetched at a time."""
LEVELS_MAX = 64
"""The number of directories whose unlisted subdirectories are tracked."""


class TreeWalks:
    """The tree walks of one mount. ``coming`` has the listings that are being prefetched."""

    def __init__(self, names: DentryCache, listings: Listings) -> None:
        self.coming: dict[int, PageAhead] = {}
        self._names = names
        self._listings = listings
        self._left: OrderedDict[int, deque[int]] = OrderedDict()
        """For each directory, the subdirectories that have not been listed yet."""

    def listed(self, directory: int, page: Page) -> list[int]:
        """Record a listing that begins with this page, and return the directories to prefetch."""
        below = (
            entry.attributes.inode
            for entry in page.entries
            if entry.attributes.kind is Kind.DIRECTORY and entry.attributes.size
        )
        self._left[directory] = deque(below)
        self._left.move_to_end(directory)
        if len(self._left) > LEVELS_MAX:
            self._left.popitem(last=False)
        above = self._names.get(directory, b"..")
        if not isinstance(above, int) or above not in self._left:
            return []  # the program may list only this directory
        self._left.move_to_end(above)
        return [*self._next(directory), *self._next(above)]

    def _next(self, directory: int) -> list[int]:
        left, found = self._left[directory], []
        while left and len(self.coming) < AHEAD_MAX:
            inode = left.popleft()
            if self._listings.version(inode) is None and inode not in self.coming:
                self.coming[inode] = PageAhead(0)
                found.append(inode)
        return found
