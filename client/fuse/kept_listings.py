"""Decides which listings the kernel may use again, if directories are opened without a request.

The kernel then adds every entry that it reads to its listing of the directory. It uses that listing
only after a reply of length 0 has marked the end (fs/fuse/readdir.c, ``fuse_readdir_uncached``). A
reply with an incomplete entry ends a read as well, but marks nothing. So the driver decides at the
end of each read whether the kernel *keeps* the listing.

A listing is kept only under a lease, and is tracked like the pages of a file (`invalidation.py`).
The kernel checks the directory's attributes whenever a reader starts (``fuse_readdir_cached``), and
gets them only after a listing of another version is invalidated.

A listing is also invalidated when the attributes of its entries expire. The kernel would otherwise
request them one by one, whereas a new listing brings them all at once.
"""

from __future__ import annotations

from collections import deque
from mmap import PAGESIZE

import trio

from ...fs.limits import SESSION_LEASE_MS
from ..vfs.interface import ListingState
from .dispatch import MS_PER_S, Dispatcher
from .invalidation import KernelCoherence
from .kernel_cache import NOTHING, KernelListing
from .protocol.listing import PLAIN_BYTES, Listing

EXPIRY_INTERVAL_S = 0.25
"""Listings that expire within this time are invalidated together."""


class KeptListings:
    """The kernel's listings of one mode with leases."""

    def __init__(self, coherence: KernelCoherence, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._coherence = coherence
        self._inodes = coherence.cached.inodes
        self._expiring: deque[tuple[float, int, KernelListing]] = deque()

    def sent(
        self, thread: int, inode: int, offset: int, reply: Listing, state: ListingState
    ) -> None:
        """Record the reply to a thread that reads a directory at ``offset``."""
        self._coherence.note_pages(inode, state.version)
        record = self._inodes[inode]
        listing = record.listing
        if listing is None:
            listing = record.listing = KernelListing(set())
            if not self._coherence.cached.is_immutable:
                self._expire_after(state.ttl_ms or SESSION_LEASE_MS, inode, listing)
        listing.readers.add(thread)
        self._coherence.replies.sent(thread)
        listing.is_kept = False
        if offset == 0:
            listing.end, listing.size_bytes, listing.may_be_kept = 0, 0, True
        listing.may_be_kept = listing.may_be_kept and state.ttl_ms > 0
        if offset == listing.end:
            listing.end = reply.last_offset
            listing.size_bytes = _size_with(listing.size_bytes, reply.name_lengths)

    def continues(self, thread: int, inode: int) -> None:
        """Record another request of a reader, which has therefore processed its last reply."""
        listing = self._inodes.get(inode, NOTHING).listing
        if listing is not None:
            listing.readers.discard(thread)

    def keep(self, inode: int, offset: int) -> bool:
        """Whether to mark ``offset`` as the end of the kernel's listing.

        A reader whose offset is not in the listing normally continues with a request. But if the
        listing fills its last page exactly, ``fuse_readdir_cached`` reports the end to that reader,
        which would miss entries.
        """
        record = self._inodes.get(inode, NOTHING)
        listing = record.listing
        if listing is None or listing.end != offset or not listing.size_bytes % PAGESIZE:
            return False
        listing.is_kept = listing.may_be_kept and self._coherence.has_one_version(inode)
        return listing.is_kept

    def _expire_after(self, ttl_ms: int, inode: int, listing: KernelListing) -> None:
        if not self._expiring:
            self._dispatcher.nursery.start_soon(self._expire)
        self._expiring.append((trio.current_time() + ttl_ms / MS_PER_S, inode, listing))

    async def _expire(self) -> None:
        expiring = self._expiring
        while expiring:
            await trio.sleep_until(expiring[0][0] + EXPIRY_INTERVAL_S)
            now_s, expired = trio.current_time(), []
            while expiring and expiring[0][0] <= now_s:
                _, inode, listing = expiring.popleft()
                if self._inodes.get(inode, NOTHING).listing is listing:
                    expired.append(inode)
            self._coherence.invalidate_pages(*expired)


def _size_with(size_bytes: int, name_lengths: list[int]) -> int:
    """The size of the kernel's listing with further entries, none of which spans two pages
    (``fuse_add_dirent_to_cache``)."""
    for length in name_lengths:
        entry_bytes = PLAIN_BYTES + (length + 7 & ~7)
        if size_bytes % PAGESIZE + entry_bytes > PAGESIZE:
            size_bytes += -size_bytes % PAGESIZE
        size_bytes += entry_bytes
    return size_bytes
