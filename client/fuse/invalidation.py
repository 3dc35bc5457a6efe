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
up its names. Otherwise it is answered when the names have timed out. A client that cannot recognise
holders therefore gives names a short time to live, and none in a contended directory.

A name also expires with the lease of its inode, because the kernel checks ownership without
refreshing invalid attributes (`owners.py`). The next lookup gives it the current owner.

*Pages* are behind the same barrier, since the kernel checks a file's attributes before each
read(2). It gets the attributes only after its pages of any other data version are invalidated. A
separate thread does that, because it must wait for page reads in flight. Mappings check no
attributes, so a recall also waits until the pages are dropped (``PageLocks``).

A name that this mount removes stays in the kernel's cache until the kernel has processed the reply,
and another mount may see the removal earlier. So a removal also closes the barrier, for all threads
except the remover. A buffered removal shows nowhere until something else happens in the mount, so
its barrier is postponed until then (`postponed.py`).
"""

from collections.abc import Awaitable, Callable, Container, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, TypeVar

import msgspec
import trio
from msgspec.structs import replace

from ...fs.attributes import Kind
from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import (
    KERNEL_BARRIER_POLL_MS,
    KERNEL_CONTENDED_MS,
    KERNEL_ENTRY_TTL_MS,
    KERNEL_LATE_REPLY_MS,
    KERNEL_LEASE_MARGIN_MS,
    KERNEL_SHORT_ENTRY_TTL_MS,
    KERNEL_UNCACHED_LOOKUPS_MIN,
)
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import CoherenceRecord
from ..vfs.interface import MIXED, Known
from .callers import Callers, uptime_s
from .dispatch import MS_PER_S, Dispatcher
from .file_sizes import FileSizes
from .kernel_cache import NOTHING, UNKNOWN, DirectoryLoss, KernelCache, KernelInode
from .late_replies import CreatedFiles, KernelReplies, RepeatedLookups
from .notifications import KernelNotifier
from .postponed import PostponedRemoval
from .protocol import notify
from .protocol.listing import Listing

IMMUTABLE_TTL_MS = 10 * 365 * 24 * 3_600_000

_SEVERAL = -1
"""In place of a thread."""

T = TypeVar("T")


class Removal(msgspec.Struct, eq=False):
    """The request of a thread that removes or renames a name in a directory. If it has to wait,
    ``answered`` is set at its reply."""

    thread: int
    names: Sequence[tuple[int, bytes]]
    answered: trio.Event | None = None


class _Barrier(msgspec.Struct, eq=False):
    """A closed directory barrier. ``names`` are still to be expired. ``expired`` is set when the
    names being sent have been expired. ``removal`` is the last one, which holds the directory."""

    names: set[bytes] = msgspec.field(default_factory=set)
    removal: Removal | None = None
    expired: trio.Event | None = None


class KernelCoherence:
    """Implements ``LeasedCaches`` on /dev/fuse."""

    def __init__(
        self,
        kernel: KernelNotifier,
        callers: Callers,
        dispatcher: Dispatcher,
        *,
        is_immutable: bool = False,
    ) -> None:
        self._kernel = kernel
        self._callers = callers
        self._dispatcher = dispatcher
        ttl_ms = KERNEL_ENTRY_TTL_MS if callers.shows_holders else KERNEL_SHORT_ENTRY_TTL_MS
        self._name_ttl_ms = IMMUTABLE_TTL_MS if is_immutable else ttl_ms
        self.cached = KernelCache(kernel.nodes, is_immutable=is_immutable)
        self._inodes = self.cached.inodes
        self.replies = KernelReplies(callers, dispatcher.unprocessed)
        self.sizes = FileSizes(kernel, self.cached, self.replies)
        self.has_new_permissions = self.sizes.has_new_permissions
        self.has_grown = self.sizes.has_grown
        self.note_pages = self.cached.add_pages
        self._barriers: dict[int, _Barrier] = {}
        self._lookups_left: dict[int, int] = {}
        """For each directory whose names were expired, the number of lookups that the kernel must
        send before it may cache names again."""
        self._dropping: dict[int, trio.Event] = {}
        """The files whose pages are being invalidated, each with an event for completion."""
        self.dropping = self._dropping.keys()
        self.uncached: Container[int] = ()
        """The files whose attributes the kernel must request at each read(2)."""
        self._changing_thread = 0
        """The thread whose namespace change is being executed, until that change first waits."""
        self.created_files = CreatedFiles(self.replies)
        self._lookups = RepeatedLookups(self.replies)
        self._removing: set[tuple[int, bytes]] = set()
        """The names of unanswered removals. The kernel has one removal per directory at a time."""
        self._postponed = dispatcher.postponed
        self._receivers: dict[int, int] = {}
        """By directory, the thread that has received its attributes since they were last
        invalidated, or _SEVERAL."""
        self.epoch = 0

    # --- what the kernel may cache

    def current(self, known: Known) -> Known:
        """A reply, without its times to live if an invalidation may have overtaken it. That
        invalidation found no record of the reply, and so sent no notification."""
        if known.epoch == self.epoch or self.cached.is_immutable:
            return known
        return replace(known, attributes_ttl_ms=0, entry_ttl_ms=0)

    def name_ttl_ms(self, directory: int, *, listed: bool = False) -> int:
        """How long the kernel may cache names in a directory. Caching costs more than it saves if
        other mounts keep changing the names, so it resumes only after several lookups. (Expiring a
        whole listing costs a tenth as much as looking up all its names.)"""
        until_s = self._inodes.get(directory, NOTHING).contended_until_s
        is_contended = until_s > -inf and until_s > trio.current_time()
        if not self._kernel.can_expire or directory in self._barriers or is_contended:
            return 0
        if listed or directory not in self._lookups_left:
            return self._name_ttl_ms
        self._lookups_left[directory] -= 1
        if not self._lookups_left[directory]:
            del self._lookups_left[directory]
        return 0

    def caches_for(self, thread: int) -> bool:
        """Whether the kernel may cache the names that a thread receives. Threads without an id
        cannot be told apart, so their own removals would delay them at the barrier."""
        return thread != 0 or self.cached.is_immutable

    def looked_up(self, thread: int, directory: int, name: bytes, known: Known) -> Known:
        """The reply to a thread that looks up a name. The name is not cacheable if the kernel may
        first drop pages: the thread can block on that for any time, and starts the name's time to
        live only then."""
        inode = known.attributes.inode
        is_repeated = self._inodes.get(inode, NOTHING).lookups > 0
        drops_pages = is_repeated and self.has_other_pages(inode, known.attributes.data_version)
        if drops_pages or (directory, name) in self._removing:
            known = replace(known, entry_ttl_ms=0)
        return self._entry(thread, directory, name, known, is_repeated)

    def created(
        self, thread: int, directory: int, name: bytes, known: Known, *, is_open: bool = False
    ) -> Known:
        """The reply to a thread that created a name. The attributes may be cached only briefly, and
        only for a new file that ``is_open`` (`late_replies.py`).

        A recall of that file waits for proof that the creator has processed the reply. A creator
        that next waits for the directory's lock gives none, and the holder of that lock may wait
        for the recalling mount. So nothing is cached in a directory that another mount uses."""
        inode, ttl_ms = known.attributes.inode, 0
        until_s = self._inodes[directory].shared_until_s
        is_shared = until_s > -inf and until_s > trio.current_time()
        # If the kernel has the inode, the file existed, and other threads may have it.
        if is_open and not (is_shared or self._inodes.get(inode, NOTHING).lookups):
            ttl_ms = min(self.created_files.note(inode, thread), known.attributes_ttl_ms)
        known = replace(known, attributes_ttl_ms=ttl_ms)
        if self._inodes[directory].pages is not None:
            self.listing_changed(directory)
        return self._entry(thread, directory, name, known, False)

    def _entry(
        self, thread: int, directory: int, name: bytes, known: Known, is_repeated: bool
    ) -> Known:
        """Let the kernel cache a name only if the thread's processing of the reply can be
        tracked. A name that is new to the kernel needs this only if ``notifies_unordered``."""
        known = self.current(known)
        if known.attributes.kind is Kind.DIRECTORY and known.attributes_ttl_ms:
            self._note_receiver(known.attributes.inode, thread)
        if known.entry_ttl_ms and not self.cached.is_immutable:
            is_ordered = not (is_repeated or self._kernel.notifies_unordered)
            if thread and (is_ordered or self._lookups.note(directory, thread)):
                self._names_sent(directory)
            else:
                known = replace(known, entry_ttl_ms=0)
        return self.cached.looked_up(directory, name, known)

    def listed(self, thread: int, directory: int, listing: Listing) -> None:
        """Record the inodes and names that a thread receives in a listing."""
        self.cached.listed(directory, listing.inodes, listing.names)
        for inode in listing.directories:
            self._note_receiver(inode, thread)
        self.names_listed(thread, directory, listing)

    def names_listed(self, thread: int, directory: int, listing: Listing) -> None:
        """Record that a listing is sent now."""
        if listing.names:
            self._names_sent(directory)
            if self._kernel.notifies_unordered:
                self._lookups.note(directory, thread)

    def _names_sent(self, directory: int) -> None:
        record, ttl_ms = self._inodes[directory], self._name_ttl_ms + KERNEL_LEASE_MARGIN_MS
        record.names_until_s = max(record.names_until_s, trio.current_time() + ttl_ms / MS_PER_S)

    def _note_receiver(self, directory: int, thread: int) -> None:
        if self._receivers.setdefault(directory, thread) != thread:
            self._receivers[directory] = _SEVERAL

    def tracked(self, inodes: Iterable[int]) -> list[int]:
        """Those inodes that the kernel may have, or that are being invalidated."""
        records, barriers, dropping = self._inodes, self._barriers, self._dropping
        return [
            inode for inode in inodes if inode in records or inode in barriers or inode in dropping
        ]

    def may_cache_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may cache attributes, at this data version."""
        # ``has_other_pages`` is inlined, since this runs for every entry of a listing.
        return (
            inode not in self._barriers
            and inode not in self._dropping
            and inode not in self.uncached
            and self._inodes.get(inode, NOTHING).pages in (None, version)
        )

    def admit_attributes(self, thread: int, inode: int, known: Known) -> bool:
        """Record the reply to a GETATTR. Returns False if pages must be invalidated first."""
        if self.has_other_pages(inode, known.attributes.data_version):
            return False
        if known.attributes_ttl_ms:
            self._inodes[inode].attributes = True
            if known.attributes.kind is Kind.DIRECTORY:
                self._note_receiver(inode, thread)
        return True

    # --- pages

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
        record.has_pages, record.pages = True, version
        record.sent_version, record.sent_size = version, len(data)
        self._kernel.send(notify.store(inode, 0, len(data)), memoryview(data))
        return True

    def has_other_pages(self, inode: int, version: int) -> bool:
        """Whether the kernel may have pages of a file from another data version."""
        pages = self._inodes.get(inode, NOTHING).pages
        return pages not in (None, version) or inode in self._dropping

    def has_one_version(self, inode: int) -> bool:
        """Whether all pages that the kernel may have of an inode are of one data version."""
        return self.pages_version(inode) not in (None, MIXED)

    def invalidate_pages(self, *inodes: int) -> None:
        """Start to invalidate all pages of these files or directories, unless that has begun."""
        if starting := [inode for inode in inodes if inode not in self._dropping]:
            self._start_dropping(starting, None)

    def _start_dropping(self, inodes: list[int], earlier: trio.Event | None) -> None:
        dropped, readers = trio.Event(), set()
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
            await self.replies.wait_processed(thread)
        await self._kernel.send_from_thread(map(notify.invalidate_pages, inodes))
        if earlier is not None:
            await earlier.wait()
        for inode in inodes:
            if self._dropping[inode] is dropped:
                del self._dropping[inode]
        dropped.set()

    def _drop_all_sent(self, inode: int) -> trio.Event | None:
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
        return self._written_late(inode, length) if inode in self._dropping else length

    async def _written_late(self, inode: int, length: int) -> int:
        if (dropped := self._drop_all_sent(inode)) is not None:
            await self._kernel.page_locks.wait_dropped(inode, dropped.wait)
        return length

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
                self._inodes[inode].loss = DirectoryLoss(error, now_s, set())

    # --- invalidation

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate everything that the kernel has cached for these inodes. If an awaitable is
        returned, the invalidation is complete only after it has been awaited."""
        self.epoch += 1
        late, emptied = [], {}
        shared_until_s = trio.current_time() + KERNEL_CONTENDED_MS / MS_PER_S
        for inode in inodes:
            record = self._inodes.get(inode) or KernelInode()
            record.shared_until_s = shared_until_s
            if (dropped := self._drop_all_sent(inode)) is not None:
                emptied[inode] = dropped
            if record.has_leased_links:
                record.has_leased_links = False
                self.expire_names(self.cached.links_of(inode))
            if not self._callers.shows_holders:
                _set_contended(record)
            if record.names:
                self._close(inode).names.update(record.names)
                record.names = None
                self._lookups_left[inode] = KERNEL_UNCACHED_LOOKUPS_MIN
            if inode in self.created_files.creators:
                # notify only once: later the kernel may be requesting them itself
                record.attributes = False
                late.append(inode)
            elif record.attributes and not self._invalidate_attributes(inode):
                late.append(inode)
        return self._invalidate_late(late, emptied) if late or emptied else None

    def forget_all(self, opened: Iterable[int]) -> None:
        """Invalidate all the kernel's caches. Replies in flight are invalidated a moment later. The
        pages of files that are not ``opened`` are checked at the next open."""
        self.epoch += 1
        for inode in opened:
            self._drop_all_sent(inode)
        self.invalidate_pages(*(inode for inode, record in self._inodes.items() if record.listing))
        late = []
        for inode, record in self._inodes.items():
            if record.names:
                self._close(inode).names.update(record.names)
                record.names = None
            if record.attributes and not self._invalidate_attributes(inode):
                late.append(inode)
        if late:
            self._dispatcher.nursery.start_soon(self._invalidate_late, late, {})

    def changing(self, inodes: Iterable[int]) -> None:
        """Invalidate the attributes of inodes that this mount is changing, since other mounts may
        see the change before the kernel gets the reply."""
        if self._postponed.removal is not None:
            self._postponed.close_removal()
        self.epoch += 1
        for inode in inodes:
            if self._inodes.get(inode, NOTHING).attributes:
                self._invalidate_attributes(inode)

    def change(self, thread: int, call: Callable[..., T], *arguments: Any) -> T:
        """Execute the namespace change of a thread."""
        self._changing_thread = thread
        try:
            return call(*arguments)
        finally:
            self._changing_thread = 0

    def file_changed(self, inode: int) -> None:
        """Invalidate a file's attributes after a change. The kernel does so itself when it removes
        a name, and also ignores earlier replies (fs/fuse/dir.c, ``fuse_entry_unlinked``)."""
        self.epoch += 1
        if (removal := self._postponed.removal) is not None:
            if removal.inode == inode:
                return
            self._postponed.close_removal()
        if self._inodes.get(inode, NOTHING).attributes:
            self._invalidate_attributes(inode)

    def names_changed(self, directory: int) -> None:
        """Invalidate a directory's attributes after a namespace change. The kernel does so itself
        when the changing thread processes the reply, so a notification is needed only if another
        thread sends a request first.

        It is also needed if another thread may have yet to process a reply with the attributes.
        Unlike a notification, ``fuse_dir_changed`` (fs/fuse/dir.c) does not void such a reply."""
        self.epoch += 1
        thread = self._changing_thread
        if thread and self._receivers.get(directory, thread) == thread:
            self._dispatcher.implied[directory] = thread, self.changing
        else:
            self.changing((directory,))

    def _invalidate_attributes(self, inode: int) -> bool:
        """Invalidate attributes. Returns False if the kernel has yet to process a reply with the
        inode."""
        if inode in self._inodes:
            self._inodes[inode].attributes = False
        self._receivers.pop(inode, None)
        return self._send_invalidation(inode)

    def _send_invalidation(self, inode: int) -> bool:
        is_known = self._kernel.send(notify.invalidate_attributes(inode))
        return is_known or not self.cached.may_have(inode)

    async def _invalidate_late(self, inodes: list[int], emptied: dict[int, trio.Event]) -> None:
        """Finish the invalidations that have to wait."""
        for inode, dropped in emptied.items():
            await self._kernel.page_locks.wait_dropped(inode, dropped.wait)
        for inode in inodes:
            await self.created_files.wait_processed(inode)
        due_s = trio.current_time() + KERNEL_LEASE_MARGIN_MS / MS_PER_S
        for inode in inodes:  # the kernel does not report that it has processed a reply
            while not self._send_invalidation(inode) and trio.current_time() < due_s:  # noqa: ASYNC110
                await trio.sleep(KERNEL_LATE_REPLY_MS / MS_PER_S)

    def forgotten(self, inodes: Iterable[tuple[int, int]]) -> None:
        """Handle FORGET, which gives the number of lookups that the kernel has dropped for each
        inode."""
        for inode, count in inodes:
            if self.cached.forgotten(inode, count):
                self._lookups_left.pop(inode, None)
                self._receivers.pop(inode, None)
                self._lookups.forget(inode)
                barrier = self._barriers.get(inode)
                if barrier is not None and barrier.expired is None:
                    del self._barriers[inode]

    # --- takeover

    @property
    def is_invalidating(self) -> bool:
        """Whether pages are being invalidated, or names expired."""
        return bool(self._dropping) or any(barrier.expired for barrier in self._barriers.values())

    def export(self) -> CoherenceRecord:
        """What the kernel may have cached. The successor closes the barriers again, with
        ``forget_all``."""
        return self.cached.export(
            {inode: barrier.names for inode, barrier in self._barriers.items()}
        )

    # --- directory barriers

    def _close(self, directory: int) -> _Barrier:
        self.epoch += 1
        self._invalidate_attributes(directory)  # the kernel may have them with a time to live of 0
        barrier = self._barriers.get(directory)
        if barrier is None:
            barrier = self._barriers[directory] = _Barrier()
        return barrier

    def begin_removal(self, thread: int, names: Sequence[tuple[int, bytes]]) -> Removal:
        """Record that a thread removes these names, or renames the first to the second."""
        removal, is_cached = Removal(thread, names), False
        if len(names) > 1:
            self._lookups.moved([directory for directory, _ in names])
        elif self._postponed.is_allowed and self._postpone(removal):
            return removal
        for directory, name in names:
            record = self._inodes[directory]
            is_cached = is_cached or directory in self._barriers or name in (record.names or ())
        if is_cached:
            until_s = max(self._inodes[directory].names_until_s for directory, _ in names)
            for directory, name in names:
                self._close(directory).removal = removal
                self.cached.add_name(directory, name)  # the kernel renames what it has cached
                self._inodes[directory].names_until_s = until_s
            self.replies.sent(thread)
        return removal

    def _postpone(self, removal: Removal) -> bool:
        """Postpone the barrier of a removal if the kernel has the name, and no other thread has
        anything to process that the notifications would void."""
        thread, (directory, name) = removal.thread, removal.names[0]
        inode = (self._inodes[directory].names or {}).get(name, UNKNOWN)
        is_alone = thread and self._receivers.get(directory, thread) == thread
        if not is_alone or inode == UNKNOWN or directory in self._barriers:
            return False
        close = partial(self._close_late, removal, inode)
        self._postponed.removal = PostponedRemoval(thread, inode, close)
        return True

    def _close_late(self, removal: Removal, inode: int) -> None:
        directory, _ = removal.names[0]
        if directory in self._inodes:  # else the kernel has forgotten it, with all its names
            self._close(directory).removal = removal
            self.replies.sent(removal.thread)
        self.changing((inode,))

    def removal_waits(self, removal: Removal) -> None:
        """Record that a removal has to wait. Its names must not become cached meanwhile, since
        only the names that were cached at its start have closed a barrier."""
        self._postponed.close_removal()
        removal.answered = trio.Event()
        self._removing.update(removal.names)

    def end_removal(self, removal: Removal) -> None:
        """Record the reply to a removal that had to wait."""
        assert removal.answered is not None
        self._removing.difference_update(removal.names)
        self.replies.sent(removal.thread)
        removal.answered.set()

    def removed(self, names: Sequence[tuple[int, bytes]], *, is_exchange: bool = False) -> None:
        """Record the success of a removal. The kernel moves a renamed name with its time to live,
        so the new name expires unless the old one is still covered by the lease of its inode."""
        self.expire_names(self.cached.removed(names, is_exchange=is_exchange))
        for directory, _ in names:
            self.listing_changed(directory)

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
        if thread and barrier.removal is not None and barrier.removal.thread == thread:
            barrier.removal = None
        if barrier.removal or barrier.names or barrier.expired is not None:
            return True
        del self._barriers[directory]
        return False

    def is_expiring(self, directory: int) -> bool:
        """Whether notifications about a directory's names, which lock it, are being sent."""
        barrier = self._barriers.get(directory)
        return barrier is not None and barrier.expired is not None

    async def enter(self, directory: int, thread: int) -> bool:
        """Wait until a thread can use no stale name in a directory. Returns whether the barrier is
        open. Otherwise the thread will look up no name, or all names have timed out."""
        while self.is_closed(directory, thread):
            barrier = self._barriers[directory]
            may_hold = self._callers.may_hold(thread)
            if may_hold:
                self._start_expiry(directory, barrier)
                return False
            if (removal := barrier.removal) is not None:
                await self._wait_for_removal(removal)
                if barrier.removal is removal:
                    barrier.removal = None
            elif may_hold is False:
                await self._start_expiry(directory, barrier).wait()
            elif not await self._wait_for_expiry(directory, barrier, thread):
                return False
        return True

    async def _wait_for_removal(self, removal: Removal) -> None:
        """Wait until the remover has processed its reply. A notification about the name proves that
        too, since the remover holds the directory until then."""

        async def expire() -> None:
            await self._kernel.send_from_thread([notify.expire_name(*removal.names[0])])
            nursery.cancel_scope.cancel()

        if removal.answered is not None:
            await removal.answered.wait()
        if not self.replies.is_processed(removal.thread):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(expire)
                await self.replies.wait_processed(removal.thread)
                nursery.cancel_scope.cancel()

    def _start_expiry(self, directory: int, barrier: _Barrier) -> trio.Event:
        """Start to expire the names. Returns an event that is set on completion."""
        if barrier.expired is None:
            barrier.expired = trio.Event()
            self._dispatcher.nursery.start_soon(self._expire, directory, barrier, barrier.expired)
        return barrier.expired

    async def _wait_for_expiry(self, directory: int, barrier: _Barrier, thread: int) -> bool:
        """Implement ``enter`` for a thread that may or may not hold the directory.

        Inherited names may never time out. If nothing else explains a blocked expiry of those, this
        raises STALE_HANDLE: Linux releases the directory and restarts the call (``retry_estale``).
        """
        expired, record = self._start_expiry(directory, barrier), self._inodes[directory]
        blocked_ms = 0
        while blocked_ms < self._name_ttl_ms:
            with trio.move_on_after(KERNEL_BARRIER_POLL_MS / MS_PER_S):
                await expired.wait()
            if expired.is_set() or self._callers.may_hold(thread) is not None:
                return True
            if trio.current_time() > record.names_until_s:
                return False
            if record.names_until_s == inf and not self._dispatcher.may_hold(directory):
                blocked_ms += KERNEL_BARRIER_POLL_MS
        raise TideError(Code.STALE_HANDLE, f"directory {directory} is held by a thread that waits")

    async def _expire(self, directory: int, barrier: _Barrier, expired: trio.Event) -> None:
        began_s = trio.current_time()
        await self._lookups.wait_processed(directory)
        names, barrier.names = barrier.names, set()
        await self._kernel.send_from_thread(
            map(partial(notify.expire_name, directory), sorted(names))
        )
        if (record := self._inodes.get(directory)) is not None:
            if began_s < record.names_until_s < trio.current_time():  # a holder has blocked it
                _set_contended(record)
            if not (record.names or barrier.names):
                record.names_until_s = 0.0
        barrier.expired = None
        expired.set()


def _set_contended(directory: KernelInode) -> None:
    directory.contended_until_s = trio.current_time() + KERNEL_CONTENDED_MS / MS_PER_S
