"""Knows which directories a program lists next that walks through a tree.

Such a program lists a directory, then one in it, and so on, and each listing is a round trip. So as
soon as it has gone down once, the next ones are fetched ahead, several at a time. Nothing here
waits.
"""

from collections import OrderedDict, deque

from ...fs.attributes import Kind
from ..cache.dentries import DentryCache
from ..cache.listings import Listings, Page
from .directory_streams import PageAhead

AHEAD_MAX = 8
"""So many listings are fetched ahead."""
LEVELS_MAX = 64
"""Of so many directories it is known what is in them and was not listed yet."""


class TreeWalks:
    """Those of one mount. ``coming``: the listings that are being fetched ahead."""

    def __init__(self, names: DentryCache, listings: Listings) -> None:
        self.coming: dict[int, PageAhead] = {}
        self._names = names
        self._listings = listings
        self._left: OrderedDict[int, deque[int]] = OrderedDict()
        """By directory: those in it that were not listed yet."""

    def listed(self, directory: int, page: Page) -> list[int]:
        """A program has listed a directory, which begins with this page. Which ones to fetch."""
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
            return []  # it may look at this one only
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
