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
up its names. If that is unknown, and nothing else can be blocking the notifications, the request
fails with ESTALE. Linux then restarts the system call and looks up each path component again, but
only once. So a thread that is still in the same call after a timeout is answered.

*Pages* are behind the same barrier, since the kernel checks a file's attributes before each
read(2). It gets the attributes only after its pages of any other data version are invalidated. A
separate thread does that, because it must wait for page reads in flight.

A name that this mount removes stays in the kernel's cache until the kernel has processed the reply,
and another mount may see the removal earlier. So a removal also closes the barrier, for all threads
except the remover.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial

import trio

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
from ..vfs.interface import MIXED, Known
from .callers import (
    DirectoryHolders,
    makes_no_lookup,
    may_hold_directory,
    restarts_after_estale,
    wait_processed,
)
from .dispatch import ImpliedInvalidations
from .kernel_cache import KernelCache
from .late_replies import CreatedFiles, RepeatedLookups
from .notifications import KernelNotifier
from .protocol import notify
from .protocol.listing import Listing

log = logging.getLogger(__name__)

MS_PER_S = 1_000


class _Barrier:
    """A closed directory barrier. ``names`` are still to be expired. ``expired`` is set when the
    names being sent have been expired, and ``sent`` counts them. ``removing`` maps each thread that
    removes names to an event that is set when it is answered."""

    __slots__ = ("expired", "names", "removing", "sent")

    def __init__(self) -> None:
        self.names: set[bytes] = set()
        self.removing: dict[int, trio.Event] = {}
        self.expired: trio.Event | None = None
        self.sent = 0

    def expiry_notifications(self, directory: int) -> Iterator[bytes]:
        """Take all names, as expiry notifications to be sent from a thread."""
        names, self.names = self.names, set()
        return map(partial(self._expire, directory), names)

    def _expire(self, directory: int, name: bytes) -> bytes:
        self.sent += 1
        return notify.expire_name(directory, name)

    async def wait(self, expired: trio.Event) -> None:
        """Wait until all names are expired, or one notification has timed out."""
        before = -1
        while self.sent != before and not expired.is_set():
            before = self.sent
            with trio.move_on_after(KERNEL_BARRIER_TIMEOUT_MS / MS_PER_S):
                await expired.wait()


class KernelCoherence:
    """Implements ``LeasedCaches`` on /dev/fuse."""

    def __init__(self, kernel: KernelNotifier) -> None:
        self._kernel = kernel
        self.cached = KernelCache(kernel.nodes)
        self.is_busy: Callable[[int], bool] = lambda directory: False
        """Whether the kernel may hold a directory because a request is unanswered."""
        self.nursery: trio.Nursery
        """Set while there are requests."""
        self._barriers: dict[int, _Barrier] = {}
        self._lookups_left: dict[int, int] = {}
        """For each directory whose names were expired, the number of lookups that the kernel must
        send before it may cache names again."""
        self._dropping: dict[int, trio.Event] = {}
        """The files whose pages are being invalidated, each with an event for completion."""
        self.changing_thread = 0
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
        attributes = known.attributes
        if self.cached.may_have(attributes.inode):
            if self.has_other_pages(attributes.inode, attributes.data_version):
                known = known._replace(entry_ttl_ms=0)
            known = self._cacheable_if_tracked(thread, directory, known)
        else:
            known = self._track_if_necessary(thread, directory, known)
        return self.cached.looked_up(directory, name, known)

    def created(
        self, thread: int, directory: int, name: bytes, known: Known, ttl_ms: int = 0
    ) -> Known:
        """The reply to a thread that created a name. The attributes may be cached for
        ``ttl_ms``."""
        known = self._track_if_necessary(thread, directory, known)
        return self.cached.created(directory, name, known, ttl_ms)

    def listed(self, thread: int, directory: int, listing: Listing) -> None:
        """Record the names that a thread receives in a listing."""
        self.cached.listed(directory, listing.inodes, listing.names)
        if self._kernel.notifies_unordered and listing.names:
            self._lookups.note(directory, thread)

    def _track_if_necessary(self, thread: int, directory: int, known: Known) -> Known:
        """Track a reply with a name that is new to the kernel, if necessary. The receiving thread
        holds the directory, and all but some kernels make a notification about the name wait for
        it."""
        return (
            self._cacheable_if_tracked(thread, directory, known)
            if self._kernel.notifies_unordered
            else known
        )

    def _cacheable_if_tracked(self, thread: int, directory: int, known: Known) -> Known:
        """Let the kernel cache a name only if the thread's processing of the reply can be
        tracked."""
        if known.entry_ttl_ms and not self._lookups.note(directory, thread):
            return known._replace(entry_ttl_ms=0)
        return known

    def may_cache_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may cache attributes, at this data version."""
        # ``has_other_pages`` is inlined, since this runs for every entry of a listing.
        return (
            inode not in self._barriers
            and inode not in self._dropping
            and self.cached.pages_version(inode) in (None, version)
        )

    # --- pages

    def pages_version(self, inode: int) -> int | None:
        """The data version of the pages that the kernel may have of a file: MIXED, or None if
        none."""
        return MIXED if inode in self._dropping else self.cached.pages_version(inode)

    def has_other_pages(self, inode: int, version: int) -> bool:
        """Whether the kernel may have pages of a file from another data version."""
        return self.pages_version(inode) not in (None, version)

    def note_pages(self, inode: int, version: int) -> None:
        """Record that the kernel receives data of a file and may cache it."""
        self.cached.add_pages(inode, version)

    def invalidate_pages(self, inode: int) -> None:
        """Start to invalidate all pages of a file."""
        if inode not in self._dropping:
            forgotten = self._dropping[inode] = trio.Event()
            self.cached.drop_pages(inode)  # pages sent from now on are tracked anew
            self.nursery.start_soon(self._invalidate_pages, inode, forgotten)

    async def wait_pages_invalidated(self, inode: int) -> None:
        """Wait until the pages of a file are invalidated."""
        forgotten = self._dropping.get(inode)
        if forgotten is not None:
            await forgotten.wait()

    async def _invalidate_pages(self, inode: int, forgotten: trio.Event) -> None:
        await self._kernel.invalidate_inode_and_wait(inode)
        del self._dropping[inode]
        forgotten.set()

    # --- invalidation

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate everything that the kernel has cached for these inodes. If an awaitable is
        returned, the invalidation is complete only after it has been awaited."""
        late, emptied = [], []
        for inode in inodes:
            if self.cached.pages_version(inode) is not None:
                self.invalidate_pages(inode)
                emptied.append(inode)
            names = self.cached.drop_names(inode)
            if names:
                self._close(inode).names |= names
                self._lookups_left[inode] = KERNEL_UNCACHED_LOOKUPS_MIN
            if self.created_files.creator_of(inode):
                # notify only once: later the kernel may be requesting them itself
                self.cached.drop_attributes(inode)
                late.append(inode)
            elif not self._invalidate_attributes(inode):
                late.append(inode)
        return self._invalidate_late(late, emptied) if late or emptied else None

    def forget_all(self) -> None:
        """Invalidate all the kernel's caches. Replies in flight are invalidated a moment later."""
        for directory in self.cached.with_names():
            self._close(directory).names |= self.cached.drop_names(directory)
        late = [
            one for one in self.cached.with_attributes() if not self._invalidate_attributes(one)
        ]
        if late:
            self.nursery.start_soon(self._invalidate_late, late, [])

    def changing(self, inodes: Iterable[int]) -> None:
        """Invalidate the attributes of inodes that this mount is changing, since other mounts may
        see the change before the kernel gets the reply."""
        for inode in inodes:
            self._invalidate_attributes(inode)

    def names_changed(self, directory: int) -> None:
        """Invalidate a directory's attributes after a namespace change. The kernel does so itself
        when the changing thread processes the reply, so a notification is needed only if another
        thread sends a request first."""
        if self.changing_thread:
            self.implied[directory] = self.changing_thread, self.changing
        else:
            self.changing((directory,))

    def _invalidate_attributes(self, inode: int) -> bool:
        """Invalidate attributes. Returns False if the kernel has yet to process a reply with the
        inode."""
        if not self.cached.drop_attributes(inode):
            return True
        return self._send_invalidation(inode)

    def _send_invalidation(self, inode: int) -> bool:
        is_known = self._kernel.send(notify.invalidate_attributes(inode))
        return is_known or not self.cached.may_have(inode)

    async def _invalidate_late(self, inodes: list[int], emptied: list[int]) -> None:
        """Finish the invalidations that have to wait.

        Pages matter only to accesses that skip the attribute check: mappings and splice(2). A
        thread that reads pages may be waiting for a new lease, which in turn waits for this
        invalidation, so the wait is bounded.
        """
        with trio.move_on_after(KERNEL_PAGE_INVALIDATION_TIMEOUT_MS / MS_PER_S):
            for inode in emptied:
                await self.wait_pages_invalidated(inode)
        with trio.move_on_after(KERNEL_LEASE_MARGIN_MS / MS_PER_S):
            for inode in inodes:
                await self.created_files.wait_processed(inode)
                while not self._send_invalidation(inode):  # noqa: ASYNC110 - the kernel does not tell
                    await trio.sleep(KERNEL_LATE_REPLY_MS / MS_PER_S)

    def forgotten(self, inodes: Iterable[tuple[int, int]]) -> None:
        """Handle FORGET, which gives the number of lookups that the kernel has dropped for each
        inode."""
        inodes = tuple(inodes)
        self.cached.forgotten(inodes)
        for inode, _ in inodes:
            if not self.cached.may_have(inode):
                self._lookups_left.pop(inode, None)
                self._lookups.forget(inode)
                barrier = self._barriers.get(inode)
                if barrier is not None and barrier.expired is None:
                    del self._barriers[inode]

    # --- directory barriers

    def _close(self, directory: int) -> _Barrier:
        # the kernel may have got them with a time to live of 0
        self.cached.add_attributes(directory)
        self._invalidate_attributes(directory)
        barrier = self._barriers.get(directory)
        if barrier is None:
            barrier = self._barriers[directory] = _Barrier()
        return barrier

    def begin_removal(self, thread: int, names: Sequence[tuple[int, bytes]]) -> Callable[[], None]:
        """Record that a thread removes these names, or renames the first to the second. Call the
        returned function when the request is answered."""
        answered = trio.Event()
        if len(names) > 1:
            self._lookups.moved([directory for directory, _ in names])
        for directory, _ in names:
            self.cached.drop_pages(directory)  # the kernel invalidates its listing itself
        if any(name[0] in self._barriers or self.cached.has_name(*name) for name in names):
            for directory, name in names:
                self._close(directory).removing[thread] = answered
                self.cached.add_name(directory, name)  # the kernel renames what it has cached
        return answered.set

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
                other, answered = next(iter(barrier.removing.items()))
                await answered.wait()
                await wait_processed(other)
                if barrier.removing.get(other) is answered:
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
        may_restart = not self._was_restarted(thread) and restarts_after_estale(thread)
        for _ in range(KERNEL_BARRIER_TIMEOUTS_MAX):
            await barrier.wait(expired)
            if expired.is_set() or self.is_busy(directory):
                return True
            if may_restart and may_hold_directory(thread):
                break
        if not may_restart:
            return False
        self._restarted[thread] = trio.current_time() + KERNEL_RESTART_TTL_MS / MS_PER_S
        raise TideError(Code.STALE_HANDLE, f"directory {directory} is held by a thread that waits")

    def lookups_done(self, thread: int) -> None:
        """Record that a thread has sent the change that completes its system call. Its next request
        belongs to another call, which can be restarted too."""
        self._restarted.pop(thread, None)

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
