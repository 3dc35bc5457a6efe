"""The interface between a driver and the vfs, in both directions.

A method of ``FileSystem`` returns its result immediately if the caches can answer. Otherwise it
returns an awaitable, and only then does a driver need a task. Failures are TideError, raised
immediately or by the awaitable. Inode numbers are TideFS's own; the root is 1.

The vfs checks no permissions. The kernel checks them before it sends a request (the mount option
default_permissions, and POSIX ACLs): only the kernel sees a path that it resolves from its own
caches, and it knows the caller's supplementary groups and capabilities.

A driver cancels the awaitable of a request that a signal has interrupted, but does so immediately
only for a lock wait. Any other request is cancelled when the signal kills the caller and the
request has taken INTERRUPT_TIMEOUT_MS, because applications do not expect EINTR from a file system.
"""

from collections.abc import Awaitable, Callable, Hashable, Iterable
from typing import NamedTuple, Protocol

import msgspec

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.errors import TideError
from ...fs.limits import LISTED_AT_ONCE_MAX
from ...fs.messages.meta import DirectoryEntry, Space
from ...fs.messages.trash import NO_USER, NOBODY, Actor
from ...fs.permissions import User
from ..locks.processes import LockingProcesses
from ..servers.counters import Counters
from ..servers.maybe_awaitable import MaybeAwaitable
from ..takeover_record import Sent


class Caller(NamedTuple):
    """The calling process. A file mode is passed with all the bits that the application requested;
    the server applies ``umask``, unless a default ACL overrides it."""

    uid: int
    gid: int
    pid: int
    umask: int


class Known(msgspec.Struct, frozen=True):
    """Attributes, with the kernel's time to live for them and for the name that led to them."""

    attributes: Attributes
    attributes_ttl_ms: int
    entry_ttl_ms: int
    node: int = 0
    """Set by a driver: the node id by which the kernel knows the inode, if it differs."""
    epoch: int = 0
    """``LeasedCaches.epoch`` when the times to live were determined."""


class BackingFile(Protocol):
    """A file on the local disk."""

    path: str
    has_own_node: bool
    """Set by the driver: no other version is open on the kernel's node of this one."""
    on_deleted: Callable[[BackingFile], None] | None
    """Called when the file is deleted, which happens only after all its users have closed it."""


class LocalFile(Protocol):
    """A file that is open for reading and, while it is open, has the same data as a file on the
    local disk."""

    is_passthrough: bool
    """Set by the driver: the kernel reads the local file directly."""

    @property
    def backing_file(self) -> BackingFile:
        """The file on the local disk. All open files share one object."""
        ...

    @property
    def is_outdated(self) -> bool:
        """Whether another client is known to have published a later version."""
        ...

    def descriptor(self) -> int | None:
        """A descriptor of the local file; None if the client must serve the reads for now."""
        ...


class OpenedFile(msgspec.Struct, frozen=True):
    """An open file. ``keep_cache``: its pages in the kernel's page cache are valid. ``backing_id``
    is set by a driver: the id under which ``local`` is registered as a passthrough backing file, or
    0."""

    handle: int
    keep_cache: bool
    direct_io: bool
    local: LocalFile | None = None
    backing_id: int = 0


class PagedRead(NamedTuple):
    """The start of a read(2) through the kernel's page cache. Cached pages are valid only if they
    were read with equal ``contents``, unless that is None. With ``end``, the file does not change
    on other mounts until the driver calls that function."""

    known: Known
    contents: Hashable = None
    end: Callable[[], None] | None = None


class OpenedDirectory(NamedTuple):
    """An open directory. ``cache_listing``: the kernel may use the listing that it has cached, and
    caches what is read through this handle. ``keep_listing``: the cached listing is valid."""

    handle: int
    keep_listing: bool
    cache_listing: bool


class ListingState(msgspec.Struct, frozen=True):
    """The page that was read last through a handle. ``entries``: the number of entries in the
    directory. ``ttl_ms``: how long the kernel may cache those entries; with 0, it may not use their
    listing again."""

    entries: int
    version: int
    ttl_ms: int


class NewAttributes(NamedTuple):
    """What setattr changes; None leaves a field as it is."""

    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    size: int | None = None
    atime_ns: int | None = None
    mtime_ns: int | None = None
    atime_now: bool = False
    mtime_now: bool = False
    kill_privileges: bool = False
    """Clear set-user-ID and similar bits, which the truncating caller may not retain."""


class LockRange(NamedTuple):
    """A lock of fcntl(2) or flock(2) on the bytes ``start`` to ``end - 1``. An ``end`` of LOCK_END
    is unbounded. ``pid``: the calling process."""

    exclusive: bool
    start: int
    end: int
    pid: int


class FileSystem(Protocol):
    """What a driver calls. ``flags`` are those of open(2), offsets and lengths are in bytes."""

    counters: Counters
    """A driver counts the kernel's requests here, by the opcode's name in lower case."""
    locking_processes: LockingProcesses | None
    """A driver reports the changing calls of these processes. None: no lock can be lost."""
    revalidation: Revalidating | None
    """None: nothing is cached for a time to live."""

    @property
    def cached_opens(self) -> UnsettledOpens | None:
        """None: every open needs ``open``."""
        ...

    def lookup(self, parent: int, name: bytes) -> MaybeAwaitable[Known]: ...
    def lookup_pinned(
        self, parent: int, name: bytes, pinned: Callable[[Callable[[], None]], None]
    ) -> MaybeAwaitable[Known]:
        """Look up a name on the servers. Its inode stays usable, even without a name, until the
        function that ``pinned`` receives is called."""
        ...

    def forget(self, inodes: Iterable[tuple[int, int]]) -> None: ...
    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]:
        """As on a local disk, a file that has lost its last name since its lookup can show a link
        count of 0. A lookup itself finds only a file that has the name."""
        ...

    def setattr(
        self, inode: int, new: NewAttributes, handle: int | None
    ) -> MaybeAwaitable[Known]: ...
    def readlink(self, inode: int, uid: int = NO_USER) -> MaybeAwaitable[bytes]: ...
    def mknod(
        self, parent: int, name: bytes, kind: Kind, mode: int, device: int, caller: Caller
    ) -> MaybeAwaitable[Known]: ...
    def mkdir(
        self, parent: int, name: bytes, mode: int, caller: Caller
    ) -> MaybeAwaitable[Known]: ...
    def symlink(
        self, parent: int, name: bytes, target: bytes, caller: Caller
    ) -> MaybeAwaitable[Known]: ...
    def link(self, inode: int, parent: int, name: bytes) -> MaybeAwaitable[Known]: ...
    def unlink(self, parent: int, name: bytes, actor: Actor = NOBODY) -> MaybeAwaitable[None]: ...
    def rmdir(self, parent: int, name: bytes, actor: Actor = NOBODY) -> MaybeAwaitable[None]: ...
    def rename(
        self,
        parent: int,
        name: bytes,
        new_parent: int,
        new_name: bytes,
        flags: int,
        uid: int = NO_USER,
    ) -> MaybeAwaitable[None]: ...
    def open(
        self, inode: int, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[OpenedFile]: ...
    def create(
        self, parent: int, name: bytes, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]: ...
    def tmpfile(
        self, parent: int, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]: ...
    def begin_read(self, handle: int) -> MaybeAwaitable[PagedRead]: ...
    def copy_of(self, handle: int) -> object:
        """The local copy that an open file uses, if any. It is only compared."""
        ...

    def refuse_store(self, handle: int) -> TideError:
        """Report that stores to a mapping are dropped, because their page has data of another
        version. Return the error."""
        ...

    def read(self, handle: int, offset: int, length: int) -> MaybeAwaitable[Buffer]: ...
    def write(
        self,
        handle: int,
        offset: int,
        data: Buffer,
        *,
        kill_privileges: bool = False,
        append: bool | None = None,
        owner: int | None = None,
    ) -> MaybeAwaitable[int]:
        """Write to an open file.

        ``append``: write at the end of the file (O_APPEND, which fcntl(2) may set and clear). None
        means as the file was opened; it is False for pages of a mapping, which have a fixed offset.
        ``owner`` is the writing process, as in ``flush``, or None if unknown.
        """
        ...

    def before_flush(
        self, handle: int, owner: int, is_last: Callable[[], bool], *, inherited: bool
    ) -> None:
        """Precedes ``flush`` in a mode with session semantics. ``is_last`` tells whether no other
        descriptor of the file is open, and is called only if that matters."""
        ...

    def flush(
        self, handle: int, owner: int | None = None, *, inherited: bool = False
    ) -> MaybeAwaitable[None]:
        """Handle one close(2). ``owner`` is the closing process, whose fcntl locks on the file end
        (fcntl(2)). ``inherited``: the process inherited the file from another that still has it
        open."""
        ...

    def flush_unreported(self, handle: int) -> None:
        """Record that no application saw the error of the last flush."""
        ...

    def release(self, handle: int, owner: int | None = None) -> MaybeAwaitable[None]:
        """Handle the last close(2) of an open file description. ``owner`` is the owner of a
        flock(2) lock that ends with it.

        A range lock that was set through this handle and still exists belongs to the open file
        description (F_OFD_SETLK). The kernel does not unlock it, so this call does.
        """
        ...

    def fsync(self, handle: int, data_only: bool) -> MaybeAwaitable[None]: ...
    def fallocate(
        self, handle: int, mode: int, offset: int, length: int
    ) -> MaybeAwaitable[None]: ...
    def lseek(self, handle: int, offset: int, whence: int) -> MaybeAwaitable[int]:
        """SEEK_DATA and SEEK_HOLE only."""
        ...

    def copy_file_range(
        self, source: int, source_offset: int, target: int, target_offset: int, length: int
    ) -> MaybeAwaitable[int]:
        """Copy between two open files. After NOT_SUPPORTED the kernel copies by read and write."""
        ...

    def getlk(self, handle: int, owner: int, lock: LockRange) -> MaybeAwaitable[LockRange | None]:
        """F_GETLK: a lock that conflicts with this one, or None."""
        ...

    def setlk(
        self, handle: int, owner: int, lock: LockRange, *, wait: bool, flock: bool
    ) -> MaybeAwaitable[None]:
        """Set a lock. ``owner`` is the kernel's id for the process. Raises WOULD_BLOCK or
        DEADLOCK."""
        ...

    async def wait_lock_queued(self, handle: int, owner: int, start: int) -> None:
        """Return when a ``setlk`` of the range at ``start`` waits for a conflicting lock."""
        ...

    def unlock(
        self, handle: int, owner: int, start: int, end: int, *, flock: bool
    ) -> MaybeAwaitable[None]:
        """F_UNLCK and LOCK_UN."""
        ...

    def opendir(self, inode: int) -> MaybeAwaitable[OpenedDirectory]: ...
    def readdir(
        self, handle: int, cookie: int, count_max: int = LISTED_AT_ONCE_MAX
    ) -> MaybeAwaitable[Iterable[tuple[DirectoryEntry, Known]]]:
        """Some entries after ``cookie``; none at the end. The driver takes only as many as fit in
        its buffer, which is at most ``count_max``."""
        ...

    def releasedir(self, handle: int) -> None: ...
    def fsyncdir(self, handle: int) -> MaybeAwaitable[None]: ...
    def open_listing(self, inode: int) -> MaybeAwaitable[int]:
        """A handle for ``readdir`` and ``releasedir``, if the kernel opens directories without a
        request. The driver then tracks the kernel's listing."""
        ...

    def listing_state(self, handle: int) -> ListingState: ...
    def sync_directory(self, inode: int) -> MaybeAwaitable[None]:
        """``fsyncdir`` without a handle."""
        ...

    def statfs(self, inode: int) -> MaybeAwaitable[Space]: ...
    def setxattr(
        self,
        inode: int,
        name: bytes,
        value: bytes,
        flags: int,
        *,
        kill_set_group_id: bool = False,
        uid: int = 0,
    ) -> MaybeAwaitable[None]:
        """Set an extended attribute. ``kill_set_group_id``: the caller sets an ACL and is not in
        the file's group (acl(5)). ``uid`` is the caller, for checks that the kernel does not
        make."""
        ...

    def getxattr(
        self, inode: int, name: bytes, *, user: User | None = None
    ) -> MaybeAwaitable[bytes]:
        """``user``: the caller, which only the attributes that relay requests need."""
        ...

    def listxattr(self, inode: int) -> MaybeAwaitable[list[bytes]]: ...
    def removexattr(self, inode: int, name: bytes, *, uid: int = 0) -> MaybeAwaitable[None]: ...


class KernelCaches(Protocol):
    """The kernel's caches, which the vfs may call even while it handles a request. Only the async
    methods wait.

    Notifications about names and pages can block while a request is unanswered, so a driver sends
    them from another thread.
    """

    leases: LeasedCaches | None
    """The coherent caches. None: the kernel may not cache anything under a lease."""

    reads_files: bool
    """Whether the kernel may read a ``LocalFile`` directly. The vfs does not see such reads."""

    def invalidate_inode(self, inode: int, *, attributes_only: bool) -> None:
        """Invalidate an inode. With ``attributes_only`` this takes effect before returning: an open
        that has found a new size must not be answered while the kernel still reads up to the old
        size."""
        ...

    async def expire_entry(self, parent: int, name: bytes) -> None:
        """Expire a name, so that the kernel looks it up before its next use. (Where that is not
        possible, the kernel uses the name until its time to live ends.)"""
        ...

    async def invalidate_inode_and_wait(self, inode: int) -> None:
        """Invalidate attributes and pages, and wait for completion: a process that was granted a
        lock must not read earlier cached data. If this is cancelled, the outcome is unknown."""
        ...

    async def invalidate_unlocked_pages(self, inode: int) -> None:
        """Invalidate attributes and pages, without waiting for pages of unanswered requests."""
        ...

    async def extend(self, inode: int, size: int) -> None:
        """Raise the kernel's size of a file, beyond which a mapping raises SIGBUS, to at least
        ``size``."""
        ...

    async def is_mapped(self, inode: int, process: int) -> bool:
        """Whether a process is known to have a writable shared mapping of a file."""
        ...


MIXED = -1
"""In place of a data version: the data is of several versions, or of an unknown one."""


class UnsettledOpens(Protocol):
    """Opens of which the rest of the vfs does not know yet (`cached_opens.py`)."""

    handles: dict[int, tuple[Attributes, int]]
    """The driver closes such a file by removing its handle."""

    def open(self, inode: int, flags: int) -> OpenedFile | None:
        """Open a file for reading. Returns None if that needs ``FileSystem.open``."""
        ...

    def settle(self) -> None:
        """Make all these opens ordinary ones. This must precede any other event in the vfs, except
        ``getattr`` without a handle."""
        ...


class LeasedCaches(Protocol):
    """The kernel's caches in a mode with leases, which are invalidated before a lease ends."""

    epoch: int
    """Advances whenever attributes or names may have become uncacheable. A task can receive a
    ``Known`` after a later recall or change, so its times to live hold only in its epoch."""

    def may_cache_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may now cache the attributes of an inode at this data version."""
        ...

    def tracked(self, inodes: Iterable[int]) -> list[int]:
        """Those inodes that the kernel may have, or that are being invalidated. For any other inode
        ``may_cache_attributes`` holds, and reports of changes have no effect."""
        ...

    def pages_version(self, inode: int) -> int | None:
        """The data version of the pages that the kernel may have of a file: MIXED, or None if
        none."""
        ...

    def note_pages(self, inode: int, version: int) -> None:
        """Record that the kernel receives, and may cache, file data or a listing of this data
        version (or MIXED)."""
        ...

    def store_pages(self, inode: int, version: int, data: Buffer) -> bool:
        """Give the kernel the whole data of a file that is not open. Returns False if it cannot
        take the data."""
        ...

    def invalidate_pages(self, inode: int, /) -> None:
        """Start to invalidate all pages of a file."""
        ...

    async def wait_pages_invalidated(self, inode: int) -> None:
        """Wait until the pages of a file are invalidated."""
        ...

    def has_grown(self, inode: int) -> None:
        """Report that another mount may have extended a file."""
        ...

    def has_new_permissions(self, inode: int) -> None:
        """Report that another mount may have changed the mode or owner of a file."""
        ...

    def invalidate_listing(self, directory: int) -> None:
        """Invalidate a listing that may be wrong although the directory's version is unchanged."""
        ...

    def lost(self, inodes: Iterable[int], error: TideError) -> None:
        """Report that a change to these inodes was lost. The vfs does not know which directories
        are open if the kernel opens them without a request."""
        ...

    def name_ttl_ms(self, directory: int, *, listed: bool = False) -> int:
        """How long the kernel may now cache names in a directory. ``listed``: they are the names of
        a listing, which the kernel would look up next."""
        ...

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate the attributes, ACLs and directory entries of these inodes. If an awaitable is
        returned, the invalidation is complete only after it has been awaited."""
        ...

    def forget_all(self, opened: Iterable[int]) -> None:
        """Invalidate the caches of all inodes, without waiting for replies in flight to the
        kernel. The ``opened`` files may be mapped."""
        ...

    def expire_names(self, names: Iterable[tuple[int, bytes]]) -> None:
        """Expire these (directory, name) pairs, whose inodes have become unknown."""
        ...

    def changing(self, inodes: Iterable[int]) -> None:
        """Invalidate, before returning, the attributes of inodes that this mount is changing. Other
        mounts may see the change before the kernel does."""
        ...

    def file_changed(self, inode: int) -> None:
        """Report that the attributes of an inode other than a directory have changed."""
        ...

    def names_changed(self, directory: int) -> None:
        """Report that a namespace change has changed the attributes of a directory."""
        ...


InodeOf = Callable[[int, bytes], Awaitable[int | None]]
"""Returns the current inode of a name in a directory, if any."""


class TimedCaches(Protocol):
    """The names and attributes that the kernel caches for a time to live."""

    async def wait_answered(self) -> None:
        """Wait for the requests in progress that may cache names or attributes."""
        ...

    async def expire(self, inode_of: InodeOf) -> None:
        """A kernel that cannot expire names (before Linux 6.2) drops those that have changed."""
        ...

    def expire_attributes(self) -> None: ...
    def export(self) -> Sent: ...
    def add(self, sent: Sent) -> None: ...


class Revalidating(Protocol):
    """Expires the caches of a vfs, and the ``kernel`` caches that a driver has set."""

    kernel: TimedCaches | None

    def expire(self) -> None:
        """End all times to live in the vfs, but not in the kernel."""
        ...
