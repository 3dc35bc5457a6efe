"""Keeps the kernel's caches coherent: invalidates what a lease covers before the lease ends.

*Attributes* are invalidated by a notification that never blocks.

*Names* (dentries) cannot be invalidated that way. A notification about a name waits for every
thread that looks up or changes an entry of the directory, and such a thread may be waiting for the
very mount for which the lease is recalled. (INC_EPOCH expires all names at once without blocking,
but it also unmounts everything below this mount.) However, a thread reaches a name only after a
check of search permission, for which the kernel needs the directory's attributes and requests them
if they are invalid. This gives each directory a *barrier*, which is closed by invalidating its
attributes. A thread that requests the attributes is answered once the names have been expired,
which is done by another thread that may block.

The requesting thread may hold the directory (`callers.py`): permission to create an entry or to
change extended attributes is checked with the lock held. The notifications would wait for that
thread. If it is known to hold the directory it is answered immediately, since it has already looked
up its names. If that is unknown, and a notification is blocked with no other known cause, the
request fails with ESTALE. Linux then restarts the system call and looks up each path component
again, but only once, and not every call. Any other call is answered after a timeout. A timeout
alone proves nothing, since the requesting thread or the notifying one may merely lack CPU time.

*Pages* are behind the same barrier, since the kernel checks a file's attributes before each
read(2). It gets the attributes only after its pages of any other data version are invalidated. A
separate thread does that, because it must wait for page reads in flight.

A name that this mount removes stays in the kernel's cache until the kernel has processed the reply,
and another mount may see the removal earlier. So a removal also closes the barrier, for all threads
except the remover.
"""

import logging
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, TypeVar

import msgspec
import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import (
    KERNEL_BARRIER_TIMEOUT_MS,
    KERNEL_BARRIER_TIMEOUTS_MAX,
    KERNEL_LATE_REPLY_MS,
    KERNEL_LEASE_MARGIN_MS,
    KERNEL_PAGE_INVALIDATION_TIMEOUT_MS,
    KERNEL_RESTART_TTL_MS,
    KERNEL_UNCACHED_LOOKUPS_MIN,
)
from ..takeover_record import CoherenceRecord
from ..vfs.interface import MIXED, Known
from .callers import (
    DirectoryHolders,
    is_runnable,
    makes_no_lookup,
    may_hold_directory,
    restarts_after_estale,
    uptime_s,
    wait_processed,
    waits_for_lock,
)
from .file_sizes import FileSizes
from .kernel_cache import NOTHING, KernelCache, KernelInode, Loss
from .late_replies import CreatedFiles, ImpliedInvalidations, RepeatedLookups
from .notifications import KernelNotifier
from .protocol import notify
from .protocol.listing import Listing

log = logging.getLogger(__name__)

MS_PER_S = 1_000

T = TypeVar("T")


class Removal(msgspec.Struct, eq=False):
    """A request that removes names. If it has to wait, ``answered`` is set at its reply."""

    answered: trio.Event | None = None


class _Barrier(msgspec.Struct, eq=False):
    """A closed directory barrier. ``names`` are still to be expired. ``expired`` is set when the
    names being sent have been expired, and ``sent`` counts them. ``sender`` is the thread that is
    sending one, or 0. ``removing`` maps each thread that removes names to its request."""

    names: set[bytes] = msgspec.field(default_factory=set)
    removing: dict[int, Removal] = msgspec.field(default_factory=dict)
    expired: trio.Event | None = None
    sent: int = 0
    sender: int = 0

    def expiry_notifications(self, directory: int) -> Iterator[bytes]:
        """Take all names, as expiry notifications to be sent from a thread."""
        names, self.names = self.names, set()
        return self._notifications(directory, names)

    def _notifications(self, directory: int, names: set[bytes]) -> Iterator[bytes]:
        self.sender = threading.get_native_id()
        for name in names:
            self.sent += 1
            yield notify.expire_name(directory, name)
        self.sender = 0

    async def wait(self, expired: trio.Event) -> None:
        """Wait until all names are expired, or one notification has timed out."""
        before = -1
        while self.sent != before and not expired.is_set():
            before = self.sent
            with trio.move_on_after(KERNEL_BARRIER_TIMEOUT_MS / MS_PER_S):
                await expired.wait()


class KernelCoherence:
    """Implements ``LeasedCaches`` on /dev/fuse."""

    def __init__(self, kernel: KernelNotifier, *, is_immutable: bool = False) -> None:
        self._kernel = kernel
        self.cached = KernelCache(kernel.nodes, is_immutable=is_immutable)
        self._inodes = self.cached.inodes
        self.sizes = FileSizes(kernel, self.cached)
        self.note_pages = self.cached.add_pages
        self.is_busy: Callable[[int], bool] = lambda directory: False
        """Whether the kernel may hold a directory or a page because a request is unanswered."""
        self.nursery: trio.Nursery
        """Set while there are requests."""
        self._barriers: dict[int, _Barrier] = {}
        self._lookups_left: dict[int, int] = {}
        """For each directory whose names were expired, the number of lookups that the kernel must
        send before it may cache names again."""
        self._dropping: dict[int, trio.Event] = {}
        """The files whose pages are being invalidated, each with an event for completion."""
        self._changing_thread = 0
        """The thread whose namespace change is being executed, until that change first waits."""
        self.implied: ImpliedInvalidations = {}
        self.created_files = CreatedFiles()
        self._lookups = RepeatedLookups()
        self._holders = DirectoryHolders()
        self._restarted: dict[int, float] = {}
        """Threads whose calls were restarted, and until when such a call may last."""

    # --- what the kernel may cache

    def may_cache_names(self, directory: int, *, listed: bool = False) -> bool:
        """Whether the kernel may cache names in a directory. Caching costs more than it saves if
        other mounts keep changing the names, so it resumes only after several lookups. (Expiring a
        whole listing costs a tenth as much as looking up all its names.)"""
        if not self._kernel.can_expire or directory in self._barriers:
            return False
        if listed or directory not in self._lookups_left:
            return True
        self._lookups_left[directory] -= 1
        if not self._lookups_left[directory]:
            del self._lookups_left[directory]
        return False

    def looked_up(self, thread: int, directory: int, name: bytes, known: Known) -> Known:
        """The reply to a thread that looks up a name. The name is not cacheable if the kernel must
        first invalidate pages: the thread may block on that, which hides whether it has processed
        the reply."""
        inode = known.attributes.inode
        is_repeated = self._inodes.get(inode, NOTHING).lookups > 0
        if is_repeated and self.has_other_pages(inode, known.attributes.data_version):
            known = replace(known, entry_ttl_ms=0)
        if is_repeated or self._kernel.notifies_unordered:
            known = self._cacheable_if_tracked(thread, directory, known)
        return self.cached.looked_up(directory, name, known)

    def created(
        self, thread: int, directory: int, name: bytes, known: Known, *, is_open: bool = False
    ) -> Known:
        """The reply to a thread that created a name. The attributes may be cached only briefly, and
        only for a new file that ``is_open`` (`late_replies.py`)."""
        inode, ttl_ms = known.attributes.inode, 0
        # If the kernel has the inode, the file existed, and other threads may have it.
        if is_open and not self._inodes.get(inode, NOTHING).lookups:
            ttl_ms = min(self.created_files.note(inode, thread), known.attributes_ttl_ms)
        known = replace(known, attributes_ttl_ms=ttl_ms)
        if self._kernel.notifies_unordered:
            known = self._cacheable_if_tracked(thread, directory, known)
        if self._inodes[directory].pages is not None:
            self.listing_changed(directory)
        return self.cached.looked_up(directory, name, known)

    def listed(self, thread: int, directory: int, listing: Listing) -> None:
        """Record the names that a thread receives in a listing."""
        self.cached.listed(directory, listing.inodes, listing.names)
        if self._kernel.notifies_unordered and listing.names:
            self._lookups.note(directory, thread)

    def _cacheable_if_tracked(self, thread: int, directory: int, known: Known) -> Known:
        """Let the kernel cache a name only if the thread's processing of the reply can be
        tracked. A name that is new to the kernel needs this only if ``notifies_unordered``."""
        if known.entry_ttl_ms and not self._lookups.note(directory, thread):
            return replace(known, entry_ttl_ms=0)
        return known

    def may_cache_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may cache attributes, at this data version."""
        # ``has_other_pages`` is inlined, since this runs for every entry of a listing.
        return (
            inode not in self._barriers
            and inode not in self._dropping
            and self._inodes.get(inode, NOTHING).pages in (None, version)
        )

    def admit_attributes(self, inode: int, known: Known) -> bool:
        """Record the reply to a GETATTR. Returns False if pages must be invalidated first."""
        if self.has_other_pages(inode, known.attributes.data_version):
            return False
        if known.attributes_ttl_ms:
            self._inodes[inode].attributes = True
        return True

    # --- pages

    def pages_version(self, inode: int) -> int | None:
        """The data version of the pages that the kernel may have of a file: MIXED, or None if
        none."""
        return MIXED if inode in self._dropping else self._inodes.get(inode, NOTHING).pages

    def has_other_pages(self, inode: int, version: int) -> bool:
        """Whether the kernel may have pages of a file from another data version."""
        pages = self._inodes.get(inode, NOTHING).pages
        return pages not in (None, version) or inode in self._dropping

    def has_one_version(self, inode: int) -> bool:
        """Whether all pages that the kernel may have of an inode are of one data version."""
        return self.pages_version(inode) not in (None, MIXED)

    def invalidate_pages(self, *inodes: int) -> None:
        """Start to invalidate all pages of these files or directories."""
        starting = [inode for inode in inodes if inode not in self._dropping]
        if not starting:
            return
        forgotten, readers = trio.Event(), set()
        for inode in starting:
            self._dropping[inode] = forgotten
            if (record := self._inodes.get(inode)) is not None:
                if record.listing is not None:
                    readers |= record.listing.readers
                record.pages = record.listing = None  # pages sent from now on are tracked anew
        self.nursery.start_soon(self._invalidate_pages, starting, readers, forgotten)

    async def wait_pages_invalidated(self, inode: int) -> None:
        """Wait until the pages of a file are invalidated."""
        forgotten = self._dropping.get(inode)
        if forgotten is not None:
            await forgotten.wait()

    async def _invalidate_pages(
        self, inodes: list[int], readers: set[int], forgotten: trio.Event
    ) -> None:
        for thread in readers:  # unlike a page of a file, a listing is not locked while it is read
            await wait_processed(thread)
        await self._kernel.send_from_thread(map(notify.invalidate_pages, inodes))
        for inode in inodes:
            del self._dropping[inode]
        forgotten.set()

    # --- listings that are read without a handle

    def has_listing(self, inode: int) -> bool:
        """Whether the kernel may have a listing that it has read without a handle."""
        return self._inodes.get(inode, NOTHING).listing is not None

    def invalidate_listing(self, directory: int) -> None:
        """Invalidate a listing that may be wrong although the directory's version is unchanged."""
        if self._inodes.get(directory, NOTHING).listing is not None:
            self.invalidate_pages(directory)
            self._invalidate_attributes(directory)

    def listing_changed(self, directory: int) -> None:
        """Record a successful namespace change. The kernel then discards a complete listing itself.
        It would still complete any other, which therefore remains tracked at its old version."""
        record = self._inodes.get(directory)
        if record is not None and (record.listing is None or record.listing.is_kept):
            record.pages = record.listing = None

    def lost(self, inodes: Iterable[int], error: TideError) -> None:
        """Record that a change to these inodes was lost, for fsync(2) of a directory."""
        now_s = uptime_s()
        for inode in inodes:
            if inode in self._inodes:
                self._inodes[inode].loss = Loss(error, now_s, set())

    # --- invalidation

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate everything that the kernel has cached for these inodes. If an awaitable is
        returned, the invalidation is complete only after it has been awaited."""
        late, emptied = [], []
        for inode in inodes:
            record = self._inodes.get(inode) or KernelInode()
            if record.pages is not None or inode in self._dropping:
                self.invalidate_pages(inode)
                emptied.append(inode)
            if record.names:
                self._close(inode).names |= record.names
                record.names = None
                self._lookups_left[inode] = KERNEL_UNCACHED_LOOKUPS_MIN
            if inode in self.created_files.creators:
                # notify only once: later the kernel may be requesting them itself
                record.attributes = False
                late.append(inode)
            elif record.attributes and not self._invalidate_attributes(inode):
                late.append(inode)
        return self._invalidate_late(late, emptied) if late or emptied else None

    def forget_all(self) -> None:
        """Invalidate all the kernel's caches. Replies in flight are invalidated a moment later."""
        self.invalidate_pages(*(inode for inode, one in self._inodes.items() if one.listing))
        late = []
        for inode, record in self._inodes.items():
            if record.names:
                self._close(inode).names |= record.names
                record.names = None
            if record.attributes and not self._invalidate_attributes(inode):
                late.append(inode)
        if late:
            self.nursery.start_soon(self._invalidate_late, late, [])

    def changing(self, inodes: Iterable[int]) -> None:
        """Invalidate the attributes of inodes that this mount is changing, since other mounts may
        see the change before the kernel gets the reply."""
        for inode in inodes:
            if self._inodes.get(inode, NOTHING).attributes:
                self._invalidate_attributes(inode)

    def change(self, thread: int, call: Callable[..., T], *arguments: Any) -> T:
        """Execute the namespace change of a thread. The change completes the thread's system call,
        so its next request belongs to another call, which can be restarted too."""
        self._restarted.pop(thread, None)
        self._changing_thread = thread
        try:
            return call(*arguments)
        finally:
            self._changing_thread = 0

    def names_changed(self, directory: int) -> None:
        """Invalidate a directory's attributes after a namespace change. The kernel does so itself
        when the changing thread processes the reply, so a notification is needed only if another
        thread sends a request first."""
        if self._changing_thread:
            self.implied[directory] = self._changing_thread, self.changing
        else:
            self.changing((directory,))

    def _invalidate_attributes(self, inode: int) -> bool:
        """Invalidate attributes. Returns False if the kernel has yet to process a reply with the
        inode."""
        if inode in self._inodes:
            self._inodes[inode].attributes = False
        return self._send_invalidation(inode)

    def _send_invalidation(self, inode: int) -> bool:
        is_known = self._kernel.send(notify.invalidate_attributes(inode))
        return is_known or not self.cached.may_have(inode)

    async def _invalidate_late(self, inodes: list[int], emptied: list[int]) -> None:
        """Finish the invalidations that have to wait."""
        with trio.move_on_after(KERNEL_LEASE_MARGIN_MS / MS_PER_S):
            await self._wait_until_emptied(emptied)
        with trio.move_on_after(KERNEL_LEASE_MARGIN_MS / MS_PER_S):
            for inode in inodes:
                await self.created_files.wait_processed(inode)
                while not self._send_invalidation(inode):  # noqa: ASYNC110 - the kernel does not tell
                    await trio.sleep(KERNEL_LATE_REPLY_MS / MS_PER_S)

    async def _wait_until_emptied(self, inodes: list[int]) -> None:
        """Pages matter only to accesses that skip the attribute check: mappings and splice(2). An
        unanswered request for a page may be waiting for a new lease, which in turn waits for this
        invalidation. Without such a request, the invalidation merely lacks CPU time."""
        while inodes:
            with trio.move_on_after(KERNEL_PAGE_INVALIDATION_TIMEOUT_MS / MS_PER_S):
                for inode in inodes:
                    await self.wait_pages_invalidated(inode)
                    if self._inodes.get(inode, NOTHING).pages is not None:
                        # sent during an earlier invalidation, which may have passed them
                        self.invalidate_pages(inode)
                        await self.wait_pages_invalidated(inode)
                return
            inodes = [inode for inode in inodes if not self.is_busy(inode)]

    def forgotten(self, inodes: Iterable[tuple[int, int]]) -> None:
        """Handle FORGET, which gives the number of lookups that the kernel has dropped for each
        inode."""
        for inode, count in inodes:
            if self.cached.forgotten(inode, count):
                self._lookups_left.pop(inode, None)
                self._lookups.forget(inode)
                barrier = self._barriers.get(inode)
                if barrier is not None and barrier.expired is None:
                    del self._barriers[inode]

    # --- takeover

    def tracked_threads(self) -> set[int]:
        """The threads that may not have processed a reply that an invalidation must follow."""
        listings = (one.listing for one in self._inodes.values())
        return self._lookups.threads().union(
            self.created_files.creators.values(),
            *(barrier.removing for barrier in self._barriers.values()),
            *(listing.readers for listing in listings if listing is not None),
        )

    @property
    def is_invalidating(self) -> bool:
        """Whether pages are being invalidated, or names expired."""
        return bool(self._dropping) or any(one.expired for one in self._barriers.values())

    def export(self) -> CoherenceRecord:
        """What the kernel may have cached. The successor closes the barriers again, with
        ``forget_all``."""
        return self.cached.export({inode: one.names for inode, one in self._barriers.items()})

    # --- directory barriers

    def _close(self, directory: int) -> _Barrier:
        self._invalidate_attributes(directory)  # the kernel may have them with a time to live of 0
        barrier = self._barriers.get(directory)
        if barrier is None:
            barrier = self._barriers[directory] = _Barrier()
        return barrier

    def begin_removal(self, thread: int, names: Sequence[tuple[int, bytes]]) -> Removal:
        """Record that a thread removes these names, or renames the first to the second."""
        removal, is_cached = Removal(), False
        if len(names) > 1:
            self._lookups.moved([directory for directory, _ in names])
        for directory, name in names:
            record = self._inodes[directory]
            is_cached = is_cached or directory in self._barriers or name in (record.names or ())
        for directory, name in names if is_cached else ():
            self._close(directory).removing[thread] = removal
            self.cached.add_names(directory, (name,))  # the kernel renames what it has cached
        return removal

    def expire_names(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Expire these names, so that the kernel looks them up before it uses them again."""
        for directory, name in names:
            if self.cached.has_name(directory, name):
                self._close(directory).names.add(name)

    def is_closed(self, directory: int, thread: int) -> bool:
        """Whether a thread that requests the directory's attributes must wait. If that thread
        removed a name in the directory, its request shows that it has processed the reply."""
        barrier = self._barriers.get(directory)
        if barrier is None:
            return False
        barrier.removing.pop(thread, None)
        if barrier.removing or barrier.names or barrier.expired is not None:
            return True
        del self._barriers[directory]
        return False

    def is_expiring(self, directory: int) -> bool:
        """Whether notifications about a directory's names, which lock it, are being sent."""
        barrier = self._barriers.get(directory)
        return barrier is not None and barrier.expired is not None

    async def enter(self, directory: int, thread: int) -> bool:
        """Wait until the kernel has no stale names in a directory. If the expiry may be waiting for
        this thread, returns False when the thread will look up no name, and raises STALE_HANDLE
        when it may."""
        while self.is_closed(directory, thread):
            barrier = self._barriers[directory]
            may_hold = self._holders.may_hold(thread)
            if may_hold:
                self._start_expiry(directory, barrier)
                return False
            if barrier.removing:
                other, removal = next(iter(barrier.removing.items()))
                if removal.answered is not None:
                    await removal.answered.wait()
                await wait_processed(other)
                if barrier.removing.get(other) is removal:
                    del barrier.removing[other]
            elif may_hold is False:
                await self._start_expiry(directory, barrier).wait()
            elif not await self._wait_for_expiry(directory, barrier, thread):
                return False
        return True

    def _start_expiry(self, directory: int, barrier: _Barrier) -> trio.Event:
        """Start to expire the names. Returns an event that is set on completion."""
        if barrier.expired is None:
            barrier.expired = trio.Event()
            self.nursery.start_soon(self._expire, directory, barrier, barrier.expired)
        return barrier.expired

    async def _wait_for_expiry(self, directory: int, barrier: _Barrier, thread: int) -> bool:
        """Implement ``enter`` for a thread that may or may not hold the directory."""
        expired = self._start_expiry(directory, barrier)
        if makes_no_lookup(thread):
            return False
        timeouts, may_restart = 0, False
        while timeouts < KERNEL_BARRIER_TIMEOUTS_MAX:
            await barrier.wait(expired)
            if expired.is_set() or self.is_busy(directory):
                return True
            if is_runnable(thread):  # its call is unknown until it sleeps
                continue
            if makes_no_lookup(thread):
                return False
            if not barrier.sender:
                continue
            timeouts += 1
            may_restart = not self._was_restarted(thread) and restarts_after_estale(thread)
            if may_restart and may_hold_directory(thread) and waits_for_lock(barrier.sender):
                break
        if not may_restart:
            return False
        log.info("thread %d may hold directory %d: its call is restarted", thread, directory)
        self._restarted[thread] = trio.current_time() + KERNEL_RESTART_TTL_MS / MS_PER_S
        raise TideError(Code.STALE_HANDLE, f"directory {directory} is held by a thread that waits")

    def _was_restarted(self, thread: int) -> bool:
        """Whether the thread's call was restarted. Linux restarts a call only once, however many
        directories it involves."""
        now_s = trio.current_time()
        for other in [one for one, until_s in self._restarted.items() if until_s <= now_s]:
            del self._restarted[other]
        return thread in self._restarted

    async def _expire(self, directory: int, barrier: _Barrier, expired: trio.Event) -> None:
        await self._lookups.wait_processed(directory)
        await self._kernel.send_from_thread(barrier.expiry_notifications(directory))
        barrier.expired = None
        expired.set()
