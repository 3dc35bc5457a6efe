"""Expires the names (dentries) that the kernel has cached, behind a barrier for each directory.

A notification about a name waits for every thread that looks up or changes an entry of the
directory, and such a thread may be waiting for the very mount for which the lease is recalled.
(INC_EPOCH expires all names at once without blocking, but it also unmounts everything below this
mount.) However, a thread reaches a name only after a check of search permission, for which the
kernel needs the directory's attributes and requests them if they are invalid. This gives each
directory a *barrier*, which is closed by invalidating its attributes. A thread that requests the
attributes is answered once the names have been expired, which is done by another thread that may
block.

The requesting thread may hold the directory (`callers.py`): permission to create an entry or to
change extended attributes is checked with the lock held. The notifications would wait for that
thread. If it is known to hold the directory it is answered immediately, since it has already looked
up its names. Otherwise it is answered when the names have timed out. A client that cannot recognise
holders therefore gives names a short time to live, and none in a contended directory.

A name also expires with the lease of its inode, because the kernel checks ownership without
refreshing invalid attributes (`owners.py`). The next lookup gives it the current owner.

A name that this mount removes stays in the kernel's cache until the kernel has processed the reply,
and another mount may see the removal earlier. So a removal also closes the barrier, for all threads
except the remover. A buffered removal shows nowhere until something else happens in the mount, so
its barrier is postponed until then (`postponed.py`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from math import inf

import msgspec
import trio

from ...fs.errors import Code, TideError
from ...fs.limits import (
    KERNEL_BARRIER_POLL_MS,
    KERNEL_CONTENDED_MS,
    KERNEL_ENTRY_TTL_MS,
    KERNEL_LEASE_MARGIN_MS,
    KERNEL_SHORT_ENTRY_TTL_MS,
    KERNEL_UNCACHED_LOOKUPS_MIN,
)
from .callers import Callers
from .dispatch import MS_PER_S, Dispatcher
from .kernel_cache import NOTHING, UNKNOWN, KernelCache, KernelInode
from .notifications import KernelNotifier
from .postponed import PostponedRemoval
from .protocol import notify
from .unprocessed_replies import KernelReplies, RepeatedLookups

IMMUTABLE_TTL_MS = 10 * 365 * 24 * 3_600_000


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


class DirectoryBarriers:
    """Ensures that no thread uses a stale name, and decides how long names may be cached.

    A name that the kernel may use is in the ``names`` of its directory's record. When the lease of
    the directory ends, the name moves to the ``names`` of the barrier, and leaves those when its
    notification is about to be sent. A name that expires singly is in both.
    """

    def __init__(
        self,
        kernel: KernelNotifier,
        callers: Callers,
        dispatcher: Dispatcher,
        cached: KernelCache,
        replies: KernelReplies,
        lookups: RepeatedLookups,
        receivers: Mapping[int, int],
        invalidate: Callable[[int], object],
        changing: Callable[[Iterable[int]], None],
    ) -> None:
        """``receivers`` and ``changing``: see ``KernelCoherence``. ``invalidate`` invalidates
        the attributes of a directory, and starts a new epoch."""
        self._kernel = kernel
        self._callers = callers
        self._dispatcher = dispatcher
        ttl_ms = KERNEL_ENTRY_TTL_MS if callers.shows_holders else KERNEL_SHORT_ENTRY_TTL_MS
        self._name_ttl_ms = IMMUTABLE_TTL_MS if cached.is_immutable else ttl_ms
        self._cached = cached
        self._inodes = cached.inodes
        self._replies = replies
        self._lookups = lookups
        self._receivers = receivers
        self._invalidate = invalidate
        self._changing = changing
        self._postponed = dispatcher.postponed
        self._barriers: dict[int, _Barrier] = {}
        """By directory. While a directory has an entry, the kernel may cache neither its attributes
        nor further names in it. The entry leaves when ``is_closed`` finds nothing to wait for, or
        when the kernel forgets the directory while no expiry is in progress."""
        self.closed = self._barriers.keys()
        self._lookups_left: dict[int, int] = {}
        """For each directory whose names were recalled, the number of lookups that the kernel must
        send before it may cache names again. They count only once the barrier is open."""
        self.removing: set[tuple[int, bytes]] = set()
        """The names of the removals that wait for their replies, whether or not they have closed a
        barrier. The kernel has one removal per directory at a time."""

    # --- caching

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

    def names_sent(self, directory: int) -> None:
        """Record that the kernel receives names with a time to live."""
        record = self._inodes[directory]
        ttl_ms = self._name_ttl_ms + KERNEL_LEASE_MARGIN_MS
        record.names_until_s = max(record.names_until_s, trio.current_time() + ttl_ms / MS_PER_S)

    def forgotten(self, directory: int) -> None:
        """Drop the state of a directory that the kernel has forgotten."""
        self._lookups_left.pop(directory, None)
        self._lookups.forget(directory)
        barrier = self._barriers.get(directory)
        if barrier is not None and barrier.expired is None:
            del self._barriers[directory]

    # --- closing

    def lease_ended(self, inode: int, record: KernelInode) -> None:
        """Expire the names of an inode, and the names in it if it is a directory."""
        if record.has_leased_links:
            record.has_leased_links = False
            self.expire_names(self._cached.links_of(inode))
        if not self._callers.shows_holders:
            _set_contended(record)
        if record.names:
            self.expire_all(inode, record)
            self._lookups_left[inode] = KERNEL_UNCACHED_LOOKUPS_MIN

    def expire_all(self, directory: int, record: KernelInode) -> None:
        """Expire all names in a directory."""
        self._close(directory).names.update(record.names or ())
        record.names = None

    def expire_names(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Expire these names, so that the kernel looks them up before it uses them again."""
        for directory, name in names:
            if self._cached.has_name(directory, name):
                self._close(directory).names.add(name)

    def _close(self, directory: int) -> _Barrier:
        self._invalidate(directory)  # the kernel may have them with a time to live of 0
        barrier = self._barriers.get(directory)
        if barrier is None:
            barrier = self._barriers[directory] = _Barrier()
        return barrier

    # --- removals

    def begin_removal(self, thread: int, names: Sequence[tuple[int, bytes]]) -> Removal:
        """Record that a thread removes these names, or renames the first to the second."""
        removal = Removal(thread, names)
        is_cached = False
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
                self._cached.add_name(directory, name)  # the kernel renames what it has cached
                self._inodes[directory].names_until_s = until_s
            self._replies.sent(thread)
        return removal

    def _postpone(self, removal: Removal) -> bool:
        """Postpone the barrier of a removal if the kernel has the name, and no other thread has
        anything to process that the notifications would void."""
        thread = removal.thread
        (directory, name) = removal.names[0]
        inode = (self._inodes[directory].names or {}).get(name, UNKNOWN)
        is_alone = thread and self._receivers.get(directory, thread) == thread
        if not is_alone or inode == UNKNOWN or directory in self._barriers:
            return False
        close = partial(self._close_postponed, removal, inode)
        self._postponed.removal = PostponedRemoval(thread, inode, close)
        return True

    def _close_postponed(self, removal: Removal, inode: int) -> None:
        directory, _ = removal.names[0]
        if directory in self._inodes:  # else the kernel has forgotten it, with all its names
            self._close(directory).removal = removal
            self._replies.sent(removal.thread)
        self._changing((inode,))

    def removal_waits(self, removal: Removal) -> None:
        """Record that a removal has to wait. Its names must not become cached meanwhile, since
        only the names that were cached at its start have closed a barrier."""
        self._postponed.close_removal()
        removal.answered = trio.Event()
        self.removing.update(removal.names)

    def end_removal(self, removal: Removal) -> None:
        """Record the reply to a removal that had to wait."""
        assert removal.answered is not None
        self.removing.difference_update(removal.names)
        self._replies.sent(removal.thread)
        removal.answered.set()

    # --- passing a barrier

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
        if not self._replies.is_processed(removal.thread):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(expire)
                await self._replies.wait_processed(removal.thread)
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
        expired = self._start_expiry(directory, barrier)
        record = self._inodes[directory]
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
        names = barrier.names
        barrier.names = set()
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

    # --- takeover

    @property
    def is_any_expiring(self) -> bool:
        """Whether ``is_expiring`` holds for any directory."""
        return any(barrier.expired for barrier in self._barriers.values())

    def stale_names(self) -> dict[int, set[bytes]]:
        """The names that are yet to be expired, by directory."""
        return {directory: barrier.names for directory, barrier in self._barriers.items()}


def _set_contended(directory: KernelInode) -> None:
    directory.contended_until_s = trio.current_time() + KERNEL_CONTENDED_MS / MS_PER_S
