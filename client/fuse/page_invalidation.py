"""Invalidates the kernel's pages of files, and its listings of directories.

The kernel checks a file's attributes before each read(2). It gets the attributes only after its
pages of any other data version are invalidated. A separate thread does that, because it must wait
for page reads in flight. Mappings check no attributes, so a recall also waits until the pages are
dropped (``PageLocks``).
"""

import trio

from ...fs.codec import Buffer
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import MIXED
from .dispatch import Dispatcher
from .kernel_cache import NOTHING, KernelCache
from .notifications import KernelNotifier
from .protocol import notify
from .unprocessed_replies import KernelReplies


class PageInvalidation:
    """Drops pages, and tells which data version the remaining pages of an inode have."""

    def __init__(
        self,
        kernel: KernelNotifier,
        dispatcher: Dispatcher,
        cached: KernelCache,
        replies: KernelReplies,
    ) -> None:
        self._kernel = kernel
        self._page_locks = kernel.page_locks
        self._dispatcher = dispatcher
        self._inodes = cached.inodes
        self._replies = replies
        self._dropping: dict[int, trio.Event] = {}
        """The inodes whose pages are being invalidated, each with the event of its latest
        invalidation, which completes after all earlier ones. Meanwhile the kernel may have pages of
        any version, and the inode's record describes only the pages that were sent since."""
        self.dropping = self._dropping.keys()

    # --- what the kernel has

    def pages_version(self, inode: int) -> int | None:
        """The data version of the pages that the kernel may have of a file: MIXED, or None if
        none."""
        return MIXED if inode in self._dropping else self._inodes.get(inode, NOTHING).pages

    def store_pages(self, inode: int, version: int, data: Buffer) -> bool:
        """Put a whole file into the page cache, if the kernel has none of its pages. The file must
        not be open: STORE waits for locked pages, and only a request on a handle keeps one locked
        (fs/fuse/dev.c, ``fuse_notify_store``). It also raises the size."""
        record = self._inodes[inode]
        if record.has_pages or record.pages is not None or not self._kernel.can_store:
            return False
        record.has_pages = True
        record.pages = version
        record.sent_version = version
        record.sent_size = len(data)
        self._kernel.send(notify.store(inode, 0, len(data)), memoryview(data))
        return True

    def has_other_pages(self, inode: int, version: int) -> bool:
        """Whether the kernel may have pages of a file from another data version."""
        pages = self._inodes.get(inode, NOTHING).pages
        return pages not in (None, version) or inode in self._dropping

    def has_one_version(self, inode: int) -> bool:
        """Whether all pages that the kernel may have of an inode are of one data version."""
        return self.pages_version(inode) not in (None, MIXED)

    # --- invalidation

    def invalidate_pages(self, *inodes: int) -> None:
        """Start to invalidate all pages of these files or directories, unless that has begun."""
        if starting := [inode for inode in inodes if inode not in self._dropping]:
            self._start_dropping(starting, None)

    def _start_dropping(self, inodes: list[int], earlier: trio.Event | None) -> None:
        dropped = trio.Event()
        readers = set()
        for inode in inodes:
            self._dropping[inode] = dropped
            if (record := self._inodes.get(inode)) is not None:
                if record.listing is not None:
                    readers |= record.listing.readers
                record.pages = record.listing = None  # pages sent from now on are tracked anew
                record.has_pages = False
        self._dispatcher.nursery.start_soon(self._drop, inodes, readers, earlier, dropped)

    async def _drop(
        self, inodes: list[int], readers: set[int], earlier: trio.Event | None, dropped: trio.Event
    ) -> None:
        """The notification is sent even if an ``earlier`` one is blocked by a READ. After that
        READ, it would overtake the one that lowers the size (``FileSizes.check_read``)."""
        for thread in readers:  # unlike a page of a file, a listing is not locked while it is read
            await self._replies.wait_processed(thread)
        await self._kernel.send_from_thread(map(notify.invalidate_pages, inodes))
        if earlier is not None:
            await earlier.wait()
        for inode in inodes:
            if self._dropping[inode] is dropped:
                del self._dropping[inode]
        dropped.set()

    def drop_all_sent(self, inode: int) -> trio.Event | None:
        """Invalidate all pages so far, including those that an invalidation in progress may have
        passed. Returns an event for completion; None if there are no pages."""
        record = self._inodes.get(inode, NOTHING)
        if record.has_pages or record.pages is not None:
            self._start_dropping([inode], self._dropping.get(inode))
        return self._dropping.get(inode)

    async def wait_pages_invalidated(self, inode: int) -> None:
        """Wait until the pages of a file are invalidated."""
        dropped = self._dropping.get(inode)
        if dropped is not None:
            await dropped.wait()

    def written(self, inode: int, length: int) -> MaybeAwaitable[int]:
        """The reply to a direct write, once the pages that it has outdated are dropped."""
        return self._written_after_drop(inode, length) if inode in self._dropping else length

    async def _written_after_drop(self, inode: int, length: int) -> int:
        if (dropped := self.drop_all_sent(inode)) is not None:
            await self.wait_unlocked_dropped(inode, dropped)
        return length

    async def wait_unlocked_dropped(self, inode: int, dropped: trio.Event) -> None:
        """Wait for an event of ``drop_all_sent``, or until only locked pages are left."""
        await self._page_locks.wait_dropped(inode, dropped.wait)

    # --- listings that are read without a handle

    def has_listing(self, inode: int) -> bool:
        """Whether the kernel may have a listing that it has read without a handle."""
        return self._inodes.get(inode, NOTHING).listing is not None

    def listing_changed(self, directory: int) -> None:
        """Record a successful namespace change. The kernel then discards a complete listing itself.
        It would still complete any other, which therefore remains tracked at its old version."""
        record = self._inodes.get(directory)
        if record is not None and (record.listing is None or record.listing.is_kept):
            record.pages = record.listing = None
