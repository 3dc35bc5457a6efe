"""Keeps the kernel's caches coherent under promises: it forgets what a promise covers before the
promise ends.

*Attributes* are forgotten by a notice that waits for nothing.

*Names* cannot be forgotten that way. A notice about a name waits for every thread that looks up or
changes something in the directory, and such a thread may be waiting for the very mount to which the
promise is given up. (INC_EPOCH puts all names in doubt at once and waits for nothing; but it also
unmounts everything that is mounted below this mount.) But no thread gets to a name without the
right to search its directory. For that the kernel looks at the directory's attributes, and asks for
them when it has forgotten them. So a directory has a *door*. It is closed by a notice that makes
the kernel forget the attributes. A thread that asks for them is answered when the kernel has been
told to doubt the names, which another thread does that may wait.

A thread that asks may hold the directory (`callers.py`): the right to create something in it, or to
change its extended attributes, is checked with its lock held. The notices would wait for that
thread. If it is seen to hold the directory it is answered at once, since it has looked up its names
already. Where that cannot be seen, and nothing else can be what the notices wait for, the request
fails with ESTALE. Linux then restarts the system call from the beginning, and asks for each name on
the path; but only once. So a thread that still waits in the same call after some time is answered.

*Pages* are behind the same door: the kernel looks at a file's attributes before each read(2). It is
told them when it has forgotten its pages of any other data version, which a thread waits for, since
pages may be on their way.

A name that is removed here stays in the kernel's cache until the kernel has processed the reply,
and another mount may have seen the removal before. So that closes the door, too, for all threads
but the one that removed it.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import (
    KERNEL_BYTES_TIMEOUT_MS,
    KERNEL_DOOR_TIMEOUT_MS,
    KERNEL_DOOR_TIMEOUTS_MAX,
    KERNEL_LATE_REPLY_MS,
    KERNEL_LEASE_MARGIN_MS,
    KERNEL_NAMES_ASKED_MIN,
    KERNEL_SENT_BACK_MS,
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
from .notifications import KernelNotices
from .protocol import notices
from .protocol.listing import Listing

log = logging.getLogger(__name__)

MS_PER_S = 1_000


class _Door:
    """A closed one. ``names``: still to be doubted. ``doubted``: set when the kernel doubts those
    that it is being told; ``sent`` counts them. ``removing``: threads that remove names, and what
    is set when they are answered."""

    __slots__ = ("doubted", "names", "removing", "sent")

    def __init__(self) -> None:
        self.names: set[bytes] = set()
        self.removing: dict[int, trio.Event] = {}
        self.doubted: trio.Event | None = None
        self.sent = 0

    def doubts(self, directory: int) -> Iterator[bytes]:
        """Notices about all names, to be sent by a thread."""
        names, self.names = self.names, set()
        return map(partial(self._doubt, directory), names)

    def _doubt(self, directory: int, name: bytes) -> bytes:
        self.sent += 1
        return notices.doubt_name(directory, name)

    async def wait(self, doubted: trio.Event) -> None:
        """Return when all names are in doubt, or one notice has taken too long."""
        before = -1
        while self.sent != before and not doubted.is_set():
            before = self.sent
            with trio.move_on_after(KERNEL_DOOR_TIMEOUT_MS / MS_PER_S):
                await doubted.wait()


class KernelCoherence:
    """Implements ``LeasedCaches`` on /dev/fuse."""

    def __init__(self, kernel: KernelNotices) -> None:
        self._kernel = kernel
        self.cached = KernelCache(kernel.nodes)
        self.is_busy: Callable[[int], bool] = lambda directory: False
        """Whether the kernel may hold a directory because a request is unanswered."""
        self.nursery: trio.Nursery
        """Set while there are requests."""
        self._doors: dict[int, _Door] = {}
        self._lookups_left: dict[int, int] = {}
        """Directories whose names came into doubt: how many lookups the kernel has to send before
        it may cache names again."""
        self._dropping: dict[int, trio.Event] = {}
        """Files whose pages are being forgotten, and what is set when they are."""
        self.changing_thread = 0
        """The thread whose change of a name is being carried out, while that does not wait."""
        self.implied: ImpliedInvalidations = {}
        self.created_files = CreatedFiles()
        self._lookups = RepeatedLookups()
        self._holders = DirectoryHolders()
        self._restarted: dict[int, float] = {}
        """Threads whose calls were restarted, and until when such a call may last."""

    # --- what it may be told

    def may_believe_names(self, directory: int, *, listed: bool = False) -> bool:
        """Whether the kernel may cache names in a directory. Where other mounts change them all the
        time that costs more than it saves: so it begins again after some lookups. (To put a whole
        listing in doubt costs a tenth of the lookups of all its names.)"""
        if not self._kernel.can_doubt or directory in self._doors:
            return False
        if listed or directory not in self._lookups_left:
            return True
        self._lookups_left[directory] -= 1
        if not self._lookups_left[directory]:
            del self._lookups_left[directory]
        return False

    def looked_up(self, thread: int, directory: int, name: bytes, known: Known) -> Known:
        """What to reply to a thread that looks up a name. (Where the kernel would have to forget
        pages first, the thread may wait for that, and it could not be seen whether it has processed
        the reply.)"""
        attributes = known.attributes
        if self.cached.may_have(attributes.inode):
            if self.has_other_pages(attributes.inode, attributes.data_version):
                known = known._replace(entry_trust_ms=0)
            known = self._if_noted(thread, directory, known)
        else:
            known = self._if_notices_wait(thread, directory, known)
        return self.cached.looked_up(directory, name, known)

    def created(
        self, thread: int, directory: int, name: bytes, known: Known, trust_ms: int = 0
    ) -> Known:
        """What to reply to a thread that created a name; the attributes may be cached for
        ``trust_ms``."""
        known = self._if_notices_wait(thread, directory, known)
        return self.cached.created(directory, name, known, trust_ms)

    def listed(self, thread: int, directory: int, listing: Listing) -> None:
        """A thread is told names in a listing."""
        self.cached.listed(directory, listing.inodes, listing.names)
        if self._kernel.is_hasty and listing.names:
            self._lookups.note(directory, thread)

    def _if_notices_wait(self, thread: int, directory: int, known: Known) -> Known:
        """A thread that is told a name which is new to the kernel holds the directory, and a notice
        about the name waits for that; except in some kernels."""
        return self._if_noted(thread, directory, known) if self._kernel.is_hasty else known

    def _if_noted(self, thread: int, directory: int, known: Known) -> Known:
        """The kernel may cache a name only if it will be known when the thread has processed the
        reply."""
        if known.entry_trust_ms and not self._lookups.note(directory, thread):
            return known._replace(entry_trust_ms=0)
        return known

    def may_believe_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may cache attributes, at this data version."""
        # As ``has_other_pages``, without its calls: this is asked for each entry of a listing.
        return (
            inode not in self._doors
            and inode not in self._dropping
            and self.cached.pages_version(inode) in (None, version)
        )

    # --- pages

    def bytes_version(self, inode: int) -> int | None:
        """The data version of all pages of a file that it may have, or MIXED; None: it has none."""
        return MIXED if inode in self._dropping else self.cached.pages_version(inode)

    def has_other_pages(self, inode: int, version: int) -> bool:
        """Whether it may have pages of a file that are not of this data version."""
        return self.bytes_version(inode) not in (None, version)

    def keeps_bytes(self, inode: int, version: int) -> None:
        """It is told bytes of a file, and may cache them."""
        self.cached.add_pages(inode, version)

    def forget_bytes(self, inode: int) -> None:
        """Make it forget all pages of a file."""
        if inode not in self._dropping:
            forgotten = self._dropping[inode] = trio.Event()
            self.cached.drop_pages(inode)  # what it is told from now on is noted anew
            self.nursery.start_soon(self._forget_pages, inode, forgotten)

    async def bytes_forgotten(self, inode: int) -> None:
        """Return when it has forgotten them."""
        forgotten = self._dropping.get(inode)
        if forgotten is not None:
            await forgotten.wait()

    async def _forget_pages(self, inode: int, forgotten: trio.Event) -> None:
        await self._kernel.forget_inode(inode)
        del self._dropping[inode]
        forgotten.set()

    # --- what it forgets

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """It forgets all that it was told about these inodes: at once, or when what is returned was
        awaited."""
        late, emptied = [], []
        for inode in inodes:
            if self.cached.pages_version(inode) is not None:
                self.forget_bytes(inode)
                emptied.append(inode)
            names = self.cached.drop_names(inode)
            if names:
                self._close(inode).names |= names
                self._lookups_left[inode] = KERNEL_NAMES_ASKED_MIN
            if self.created_files.creator_of(inode):
                self.cached.drop_attributes(inode)  # told once: later it may be asking by itself
                late.append(inode)
            elif not self._forget_attributes(inode):
                late.append(inode)
        return self._forget_late(late, emptied) if late or emptied else None

    def forget_all(self) -> None:
        """It forgets all that it was told; what is in replies on their way, a moment later."""
        for directory in self.cached.with_names():
            self._close(directory).names |= self.cached.drop_names(directory)
        late = [one for one in self.cached.with_attributes() if not self._forget_attributes(one)]
        if late:
            self.nursery.start_soon(self._forget_late, late, [])

    def changing(self, inodes: Iterable[int]) -> None:
        """This mount changes these inodes: others may see that before the kernel is told."""
        for inode in inodes:
            self._forget_attributes(inode)

    def names_changed(self, directory: int) -> None:
        """A thread that changes a name makes the kernel forget the directory's attributes when it
        processes the reply. A notice is needed only if another thread sends a request before."""
        if self.changing_thread:
            self.implied[directory] = self.changing_thread, self.changing
        else:
            self.changing((directory,))

    def _forget_attributes(self, inode: int) -> bool:
        """Whether it has forgotten them; else it is about to process a reply with the inode."""
        if not self.cached.drop_attributes(inode):
            return True
        return self._send_forget(inode)

    def _send_forget(self, inode: int) -> bool:
        is_known = self._kernel.send(notices.forget_attributes(inode))
        return is_known or not self.cached.may_have(inode)

    async def _forget_late(self, inodes: list[int], emptied: list[int]) -> None:
        """Pages matter only to accesses that do not ask for attributes first: mappings, and
        splice(2). A thread that reads pages may wait for a new promise, which waits for the end of
        this: so the wait is limited."""
        with trio.move_on_after(KERNEL_BYTES_TIMEOUT_MS / MS_PER_S):
            for inode in emptied:
                await self.bytes_forgotten(inode)
        with trio.move_on_after(KERNEL_LEASE_MARGIN_MS / MS_PER_S):
            for inode in inodes:
                await self.created_files.wait_processed(inode)
                while not self._send_forget(inode):  # noqa: ASYNC110 - the kernel does not tell
                    await trio.sleep(KERNEL_LATE_REPLY_MS / MS_PER_S)

    def forgotten(self, inodes: Iterable[tuple[int, int]]) -> None:
        """It says that it has forgotten so many lookups of each inode."""
        inodes = tuple(inodes)
        self.cached.forgotten(inodes)
        for inode, _ in inodes:
            if not self.cached.may_have(inode):
                self._lookups_left.pop(inode, None)
                self._lookups.forget(inode)
                door = self._doors.get(inode)
                if door is not None and door.doubted is None:
                    del self._doors[inode]

    # --- doors

    def _close(self, directory: int) -> _Door:
        self.cached.add_attributes(directory)  # perhaps it got them with no time to cache them
        self._forget_attributes(directory)
        door = self._doors.get(directory)
        if door is None:
            door = self._doors[directory] = _Door()
        return door

    def begin_removal(self, thread: int, names: Sequence[tuple[int, bytes]]) -> Callable[[], None]:
        """A thread removes these names, or renames the first one to the second. Call what is
        returned when it is answered."""
        answered = trio.Event()
        if len(names) > 1:
            self._lookups.moved([directory for directory, _ in names])
        for directory, _ in names:
            self.cached.drop_pages(directory)  # it knows by itself that its listing is old
        if any(name[0] in self._doors or self.cached.has_name(*name) for name in names):
            for directory, name in names:
                self._close(directory).removing[thread] = answered
                self.cached.add_name(directory, name)  # the kernel renames what it has cached
        return answered.set

    def doubt(self, names: Iterable[tuple[int, bytes]]) -> None:
        """It looks up these names before it uses them again."""
        for directory, name in names:
            if self.cached.has_name(directory, name):
                self._close(directory).names.add(name)

    def is_closed(self, directory: int, thread: int) -> bool:
        """Whether a thread that asks for the attributes now has to wait. If it has removed a name
        there, it has processed the reply."""
        door = self._doors.get(directory)
        if door is None:
            return False
        door.removing.pop(thread, None)
        if door.removing or door.names or door.doubted is not None:
            return True
        del self._doors[directory]
        return False

    async def enter(self, directory: int, thread: int) -> bool:
        """Return when the kernel has no wrong names in a directory. False: that may wait for this
        thread, which will not look up a name. STALE_HANDLE: it may look one up."""
        while self.is_closed(directory, thread):
            door = self._doors[directory]
            may_hold = self._holders.may_hold(thread)
            if may_hold:
                self._start_doubt(directory, door)
                return False
            if door.removing:
                other, answered = next(iter(door.removing.items()))
                await answered.wait()
                await wait_processed(other)
                if door.removing.get(other) is answered:
                    del door.removing[other]
            elif may_hold is False:
                await self._start_doubt(directory, door).wait()
            elif not await self._wait_for_doubts(directory, door, thread):
                return False
        return True

    def _start_doubt(self, directory: int, door: _Door) -> trio.Event:
        """Tell the kernel to doubt the names; what is set when it does."""
        if door.doubted is None:
            door.doubted = trio.Event()
            self.nursery.start_soon(self._doubt, directory, door, door.doubted)
        return door.doubted

    async def _wait_for_doubts(self, directory: int, door: _Door, thread: int) -> bool:
        """As ``enter``, for a thread of which it cannot be seen whether it holds the directory."""
        doubted = self._start_doubt(directory, door)
        if makes_no_lookup(thread):
            return False
        may_restart = not self._was_restarted(thread) and restarts_after_estale(thread)
        for _ in range(KERNEL_DOOR_TIMEOUTS_MAX):
            await door.wait(doubted)
            if doubted.is_set() or self.is_busy(directory):
                return True
            if may_restart and may_hold_directory(thread):
                break
        if not may_restart:
            return False
        self._restarted[thread] = trio.current_time() + KERNEL_SENT_BACK_MS / MS_PER_S
        raise TideError(Code.STALE_HANDLE, f"directory {directory} is held by a thread that waits")

    def lookups_done(self, thread: int) -> None:
        """A thread asks for the change that its system call is about: its next request is of
        another call, which may be restarted as well."""
        self._restarted.pop(thread, None)

    def _was_restarted(self, thread: int) -> bool:
        """Linux restarts a call only once, whatever other directories it is about."""
        now_s = trio.current_time()
        for other in [one for one, until_s in self._restarted.items() if until_s <= now_s]:
            del self._restarted[other]
        return thread in self._restarted

    async def _doubt(self, directory: int, door: _Door, doubted: trio.Event) -> None:
        await self._lookups.wait_processed(directory)
        await self._kernel.send_from_thread(door.doubts(directory))
        door.doubted = None
        doubted.set()
