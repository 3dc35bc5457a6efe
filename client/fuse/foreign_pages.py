"""Keeps a store to a mapping from publishing the data of another version of the file.

Before Linux 6.6, read(2) and write(2) use the page cache (`mappings.py`). So if two versions are
open on one node, a page can get the data of one, and then a store through a mapping of the other.
The kernel writes the whole page back. It reports neither mappings nor which bytes were stored, so
that write-back is refused. A page has the data of its last READ, and of the later write(2) calls.
"""

from collections.abc import Iterable, Mapping

from ..cache.intervals import IntervalSet, Range
from ..vfs.interface import FileSystem
from .mappings import Mappings
from .notifications import whole_pages
from .passthrough import Passthrough


class ForeignPages:
    """For each handle, the pages that may have data of another version than its own. An open(2)
    drops all pages, so a new handle has none."""

    are_possible = False
    """Whether this kernel and mode need the class."""

    def __init__(
        self, vfs: FileSystem, mappings: Mappings, passthrough: Passthrough | None
    ) -> None:
        """Without ``passthrough``, an inode has only one node."""
        self._mappings = mappings
        self._vfs = vfs
        self._passthrough = passthrough
        self._pages: dict[int, IntervalSet] = {}

    def read(self, handle: int, start: int, end: int) -> None:
        """Record a READ into the page cache."""
        self._fill(handle, whole_pages(start, end), whole_pages(start, end))

    def write(self, handle: int, start: int, end: int) -> None:
        """Record a write(2) through the page cache."""
        covered = whole_pages(start, start)[1], whole_pages(end, end)[0]
        self._fill(handle, whole_pages(start, end), covered)

    def _fill(self, handle: int, touched: Range, replaced: Range) -> None:
        own = self._vfs.copy_of(handle)
        for other in self._mappings.handles_beside(handle):
            if self._passthrough is not None and not self._passthrough.share_node(handle, other):
                continue
            if self._vfs.copy_of(other) is not own:
                self._pages.setdefault(other, IntervalSet()).add(*touched)
            elif other in self._pages and replaced[0] < replaced[1]:
                self._pages[other].remove(*replaced)

    def check_write_back(self, handle: int, start: int, end: int) -> None:
        """Raise STALE_HANDLE if one of the pages is foreign."""
        if handle in self._pages and self._pages[handle].intersects(start, end):
            raise self._vfs.refuse_store(handle)

    def released(self, handle: int) -> None:
        self._pages.pop(handle, None)

    def export(self) -> dict[int, list[Range]]:
        """The pages by handle, for a successor."""
        return {handle: list(pages) for handle, pages in self._pages.items()}

    def inherit(self, pages: Mapping[int, Iterable[Range]]) -> None:
        self._pages = {handle: IntervalSet(ranges) for handle, ranges in pages.items()}
