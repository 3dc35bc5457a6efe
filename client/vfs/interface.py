"""The interface between a driver and the vfs, in both directions.

A method of ``FileSystem`` answers at once when the caches can. Otherwise it returns an awaitable,
and only then does a driver need a task. Failures are TideError, raised at once or by the awaitable.
Inode numbers are TideFS's own; the root is 1.

The kernel checks permissions before it sends a request (the mount options default_permissions and
POSIX access lists): only it sees a path that it walks in its own caches, and it knows the caller's
supplementary groups and capabilities. So the vfs checks none.

A driver cancels the awaitable of a request that a signal has interrupted. It does so at once only
for a lock that is waited for. Any other request is cancelled when the signal kills the caller and
the request has taken INTERRUPT_TIMEOUT_MS, because applications do not expect EINTR from a file
system.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple, Protocol

from ...fs.attributes import Attributes, Kind
from ...fs.codec import Buffer
from ...fs.messages.meta import DirectoryEntry, Space
from ..servers.counters import Counters
from ..servers.maybe_awaitable import MaybeAwaitable


class Caller(NamedTuple):
    """The process that makes the call. A mode comes with all bits that the application asked for:
    the server takes away those in ``umask``, unless a default access list overrides it."""

    uid: int
    gid: int
    pid: int
    umask: int


class Known(NamedTuple):
    """Attributes, and for how long the kernel may cache them and the name that led to them."""

    attributes: Attributes
    attributes_trust_ms: int
    entry_trust_ms: int
    node: int = 0
    """Set by a driver: the number by which the kernel knows the inode, if it is another one."""


class FileShown(Protocol):
    """A file on the local disk."""

    when_gone: "Callable[[FileShown], None] | None"
    """Called when the file is deleted. That is only after everybody who shows it has closed it."""


class LocalFile(Protocol):
    """A file that is open for reading, and has the same bytes as a file on the local disk as long
    as it is open."""

    is_lent: bool
    """Set by the driver: the kernel reads the local file directly."""

    @property
    def file_shown(self) -> FileShown:
        """The file on the local disk; one object for all who have it open."""
        ...

    def descriptor(self) -> int:
        """A file descriptor of it, open for reading."""
        ...


class Opened(NamedTuple):
    """An open file. ``keep_cache``: the pages of it in the kernel's page cache are valid. ``lent``:
    set by a driver, the number under which the kernel has ``local``; 0: it has not."""

    handle: int
    keep_cache: bool
    direct_io: bool
    local: LocalFile | None = None
    lent: int = 0


class OpenedDirectory(NamedTuple):
    """An open directory. ``cache_listing``: the kernel may use the listing that it has cached, and
    caches what is read through this handle. ``keep_listing``: the cached listing is valid."""

    handle: int
    keep_listing: bool
    cache_listing: bool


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
    """Clear set-user-ID and the like: the caller that truncates has no right to keep them."""


class LockRange(NamedTuple):
    """A lock of fcntl(2) or flock(2): bytes ``start`` to ``end - 1``, LOCK_END for all bytes that
    there may ever be. ``pid`` is shown to people."""

    exclusive: bool
    start: int
    end: int
    pid: int


class FileSystem(Protocol):
    """What a driver calls. ``flags`` are those of open(2), offsets and lengths are in bytes."""

    counters: Counters
    """A driver counts the kernel's requests here, by the opcode's name in lower case."""

    def lookup(self, parent: int, name: bytes) -> MaybeAwaitable[Known]: ...
    def forget(self, inodes: Iterable[tuple[int, int]]) -> None: ...
    def getattr(self, inode: int, handle: int | None) -> MaybeAwaitable[Known]: ...
    def setattr(
        self, inode: int, new: NewAttributes, handle: int | None
    ) -> MaybeAwaitable[Known]: ...
    def readlink(self, inode: int) -> MaybeAwaitable[bytes]: ...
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
    def unlink(self, parent: int, name: bytes, process: int = 0) -> MaybeAwaitable[None]: ...
    def rmdir(self, parent: int, name: bytes, process: int = 0) -> MaybeAwaitable[None]: ...
    def rename(
        self, parent: int, name: bytes, new_parent: int, new_name: bytes, flags: int
    ) -> MaybeAwaitable[None]: ...
    def open(
        self, inode: int, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[Opened]: ...
    def create(
        self, parent: int, name: bytes, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, Opened]]: ...
    def tmpfile(
        self, parent: int, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, Opened]]: ...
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
        """``append``: write at the end of the file (O_APPEND, which fcntl(2) may set and clear);
        None: as the file was opened. False for pages of a mapping, which have a fixed place.
        ``owner``: the process that writes, as in ``flush``; None: it is not known."""
        ...

    def flush(
        self, handle: int, owner: int | None = None, *, inherited: bool = False
    ) -> MaybeAwaitable[None]:
        """One close(2). ``owner``: the process that closes; its fcntl locks on the file end
        (fcntl(2)). ``inherited``: the process has the file from another one, which still has it."""
        ...

    def flush_unreported(self, handle: int) -> None:
        """The error of the last flush reached nobody."""
        ...

    def release(self, handle: int, owner: int | None = None) -> MaybeAwaitable[None]:
        """The last close(2) of this open file description. ``owner``: of a flock(2) lock that ends
        with it.

        A range lock that was set through this handle and still exists is one of the open file
        description (F_OFD_SETLK): the kernel does not unlock it, and it ends here.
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
        """Between two open files. After NOT_SUPPORTED the kernel copies by reading and writing."""
        ...

    def getlk(self, handle: int, owner: int, lock: LockRange) -> MaybeAwaitable[LockRange | None]:
        """F_GETLK: a lock that conflicts with this one, or None."""
        ...

    def setlk(
        self, handle: int, owner: int, lock: LockRange, *, wait: bool, flock: bool
    ) -> MaybeAwaitable[None]:
        """``owner`` is the kernel's number for the process that locks. WOULD_BLOCK, DEADLOCK."""
        ...

    def unlock(
        self, handle: int, owner: int, start: int, end: int, *, flock: bool
    ) -> MaybeAwaitable[None]:
        """F_UNLCK and LOCK_UN."""
        ...

    def opendir(self, inode: int) -> MaybeAwaitable[OpenedDirectory]: ...
    def readdir(
        self, handle: int, cookie: int
    ) -> MaybeAwaitable[Iterable[tuple[DirectoryEntry, Known]]]:
        """The entries behind ``cookie``. The driver takes as many as it has room for: each should
        be made only when it is taken."""
        ...

    def releasedir(self, handle: int) -> None: ...
    def fsyncdir(self, handle: int) -> MaybeAwaitable[None]: ...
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
        """``kill_set_group_id``: the caller that sets this access list is not in the file's group
        (acl(5)). ``uid``: the caller, for checks that the kernel does not make."""
        ...

    def getxattr(self, inode: int, name: bytes) -> MaybeAwaitable[bytes]: ...
    def listxattr(self, inode: int) -> MaybeAwaitable[list[bytes]]: ...
    def removexattr(self, inode: int, name: bytes, *, uid: int = 0) -> MaybeAwaitable[None]: ...


class KernelCaches(Protocol):
    """What the vfs calls, also while it handles a request. Only what is async waits.

    Notices about names and pages can block while a request is unanswered, so a driver sends them
    from another thread.
    """

    leases: "LeasedCaches | None"
    """None: the kernel may not cache what is believed under a promise."""

    reads_files: bool
    """Whether it may read a ``LocalFile`` directly. The vfs does not see such reads."""

    def invalidate_inode(self, inode: int, *, attributes_only: bool) -> None:
        """With ``attributes_only`` it has taken effect when this returns: the open that has found
        another size must not be answered while the kernel would still read up to the old one."""
        ...

    def invalidate_entry(self, parent: int, name: bytes) -> None: ...

    async def look_again(self, parent: int, name: bytes) -> None:
        """Have the kernel look a name up before it uses it again. (Where that is not possible, the
        kernel uses it until its time is over.)"""
        ...

    async def forget_inode(self, inode: int) -> None:
        """As ``invalidate_inode``, pages included, and completed when this returns: a process that
        was granted a lock must not read what was cached before. If this is cancelled, the outcome
        is open."""
        ...


MIXED = -1
"""Not a data version: the bytes are of several, or of one that is not known."""


class LeasedCaches(Protocol):
    """The kernel's caches, in a mode with promises: they are invalidated before a promise ends."""

    def may_believe_attributes(self, inode: int, version: int) -> bool:
        """Whether the kernel may cache them at this data version now."""
        ...

    def bytes_version(self, inode: int) -> int | None:
        """The data version of all bytes of a file that the kernel may have, or MIXED; None: it has
        none."""
        ...

    def keeps_bytes(self, inode: int, version: int) -> None:
        """The kernel gets bytes of a file, or a listing, of this data version (or MIXED), which it
        may keep."""
        ...

    def forget_bytes(self, inode: int) -> None:
        """Invalidate all bytes of a file."""
        ...

    async def bytes_forgotten(self, inode: int) -> None:
        """Return when that is done."""
        ...

    def may_believe_names(self, directory: int, *, listed: bool = False) -> bool:
        """The same for names in a directory. ``listed``: for many names, which the kernel would
        look up next."""
        ...

    def forget(self, inodes: Iterable[int]) -> Awaitable[None] | None:
        """Invalidate what the kernel has of these inodes: attributes, access lists, names in them.
        It is done at once, or when what is returned was awaited."""
        ...

    def forget_all(self) -> None:
        """The same for all inodes. What is on its way to the kernel is not waited for."""
        ...

    def doubt(self, names: Iterable[tuple[int, bytes]]) -> None:
        """It is not known any more where these names lead, each in its directory."""
        ...

    def changing(self, inodes: Iterable[int]) -> None:
        """This mount changes the attributes of these inodes, and others may see that before the
        kernel does: the kernel has invalidated them when this returns."""
        ...

    def names_changed(self, directory: int) -> None:
        """The attributes of a directory have changed with a name in it."""
        ...


class Driver(Protocol):
    """A mounted file system."""

    async def serve_forever(self) -> None:
        """Answer the kernel's requests until the file system is unmounted."""
        ...

    def unmount(self) -> None: ...
