"""Tracks which directory listings the kernel has cached, and whether it may use them.

The kernel caches one listing per directory (FOPEN_CACHE_DIR). It appends all entries that are read
at the end of the listing, through any handle, and knows nothing of versions. The listing is
therefore usable if all its entries were sent at one version, and that version is current. The
kernel itself tracks how much of the directory the listing covers.

The kernel drops its listing at an open that does not allow keeping it, but may then still add
entries that were read through another handle. So if a directory is opened while it is being read
and its listing is invalid, the new handle bypasses the listing: it does not use, extend or drop it.

When the kernel forgets a directory, no action is needed: the next listing starts empty, which is
valid. No call blocks.
"""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager

from ...fs.limits import KERNEL_LISTINGS_MAX

NOTHING = 0
"""The listing is empty."""
MIXED = -1
"""The listing has entries of more than one version."""


class _Listing:
    """A listing in the kernel's cache. ``version``: the version of all its entries. ``until_ns``:
    when its entries expire. ``readers``: the number of handles being read. ``coming``: the number
    of pages about to be added."""

    __slots__ = ("coming", "readers", "until_ns", "version")

    def __init__(self) -> None:
        self.coming = 0
        self.readers = 0
        self.version = NOTHING
        self.until_ns = 0


class KernelListings:
    """The listings of directories that are being read, and the single-version listings of other
    directories. The least recently read are evicted first."""

    def __init__(self, capacity: int = KERNEL_LISTINGS_MAX) -> None:
        self._capacity = capacity
        self._read: dict[int, _Listing] = {}
        self._unread: OrderedDict[int, _Listing] = OrderedDict()

    def version(self, inode: int, now_ns: int) -> int | None:
        """The version of the kernel's listing, if its names are valid; None when it is empty, mixed
        or not known."""
        listing = self._read.get(inode) or self._unread.get(inode)
        if listing is None or listing.coming or listing.version in (NOTHING, MIXED):
            return None
        return listing.version if listing.until_ns > now_ns else None

    def is_read(self, inode: int) -> bool:
        """Whether the directory is being read, so that entries may be about to be added."""
        return inode in self._read

    def drop(self, inode: int) -> None:
        """Record that the kernel drops its listing of a directory that is not being read."""
        self._unread.pop(inode, None)

    def begin(self, inode: int) -> None:
        """Register a reader of a directory."""
        listing = self._read.get(inode)
        if listing is None:
            listing = self._read[inode] = (
                self._unread.pop(inode) if inode in self._unread else _Listing()
            )
        listing.readers += 1

    @contextmanager
    def coming(self, inode: int) -> Iterator[None]:
        """Count a page as pending while it is being prepared."""
        listing = self._read[inode]
        listing.coming += 1
        try:
            yield
        finally:
            listing.coming -= 1

    def added(self, inode: int, version: int, until_ns: int) -> None:
        """Record that entries of ``version`` were sent, valid until ``until_ns``."""
        listing = self._read.get(inode)
        if listing is None:
            return  # it was closed meanwhile
        if listing.version == NOTHING:
            listing.version = version
            listing.until_ns = until_ns
            return
        if listing.version != version:
            listing.version = MIXED
        listing.until_ns = min(listing.until_ns, until_ns)

    def end(self, inode: int) -> None:
        """Unregister a reader whose handle was closed."""
        listing = self._read[inode]
        listing.readers -= 1
        if listing.readers:
            return
        del self._read[inode]
        if listing.version not in (NOTHING, MIXED):
            self._unread[inode] = listing
            if len(self._unread) > self._capacity:
                self._unread.popitem(last=False)

    def forget(self, inode: int) -> None:
        """Invalidate a listing that is stale, or whose directory was deleted."""
        self._unread.pop(inode, None)
        listing = self._read.get(inode)
        if listing is not None:
            listing.version = MIXED
