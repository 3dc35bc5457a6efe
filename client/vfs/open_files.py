"""Tracks open files and directories, and whether the metaservers know that they are open.

A leased file is opened without a request, since no other client can remove its last name before the
lease is recalled. The open is announced to the metaservers on a recall, or before this mount
removes the name. For the case of an outage, each keep-alive also reports the open files.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping

import trio

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Content, Open
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.read_stream import ReadStream
from ..locks.processes import LockingProcesses
from ..servers.future import settled, then
from ..servers.interface import MetaServers
from ..servers.maybe_awaitable import MaybeAwaitable
from .directory_pages import DirectoryStream, PageAhead
from .metadata import Metadata


class InProgress:
    """How many operations of one kind are in progress for each inode."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self.inodes: Collection[int] = self._counts.keys()
        """The inodes with an operation in progress."""
        self._ended = trio.lowlevel.ParkingLot()

    def begins(self, inode: int) -> None:
        self._counts[inode] = self._counts.get(inode, 0) + 1

    def ends(self, inode: int) -> None:
        self._counts[inode] -= 1
        if not self._counts[inode]:
            del self._counts[inode]
            self._ended.unpark_all()

    def is_none(self, inode: int) -> bool:
        """Whether no operation is in progress for the inode."""
        return inode not in self._counts

    async def wait_none(self, inode: int) -> None:
        """Wait until no operation is in progress for the inode."""
        while inode in self._counts:
            await self._ended.park()

    async def wait_idle(self) -> None:
        """Wait until no operation is in progress for any inode."""
        while self._counts:
            await self._ended.park()


log = logging.getLogger(__name__)


class OpenFile:
    """An open file description: one open(2). ``lost``: locks on the file were lost while it was
    open, so its processes may rely on locks that others hold. ``mappable``: it may be mapped and
    have pages written back. ``paged``: the kernel caches the data read through it."""

    __slots__ = (
        "append",
        "file",
        "lost",
        "mappable",
        "no_atime",
        "page_drop",
        "paged",
        "read_at_change",
        "stream",
        "writable",
    )

    def __init__(
        self,
        file: File,
        *,
        append: bool,
        mappable: bool = False,
        no_atime: bool = False,
        paged: bool = False,
        writable: bool = False,
    ) -> None:
        self.file = file
        self.writable = writable
        if writable:
            file.writers += 1
        self.append = append
        self.lost = False
        self.mappable = mappable
        if mappable:
            file.mappable += 1
        self.page_drop = file.page_drop
        self.paged = paged
        if paged:
            file.paged += 1
        self.no_atime = no_atime  # reads do not update the atime (O_NOATIME)
        self.read_at_change = -1  # the file's ``change`` at the last read through this handle
        self.stream = ReadStream(file, paged=paged)

    def close(self) -> None:
        """Remove this open file from the file's counts, and end its read-ahead."""
        if self.stream.share is not None:
            self.stream.share.close()
        if self.writable:
            self.file.writers -= 1
        if self.mappable:
            self.file.mappable -= 1
        if self.paged:
            self.file.paged -= 1

    def local_copy(self) -> object:
        """See ``FileSystem.copy_of``."""
        return None

    def written_by(self, owner: int | None) -> None:
        """Record the writing process. This matters only in modes where a close publishes."""

    def is_left_unpublished(self, owner: int, inherited: bool) -> bool:
        """Whether changes of the data would remain unpublished after a close(2) by ``owner``."""
        return False

    def check_not_lost(self) -> None:
        """Raise EIO if locks were lost while the file was open."""
        if self.lost:
            raise self.loss()

    def loss(self) -> TideError:
        """The error for every use of the file after its locks were lost."""
        return TideError(
            Code.DEVICE_ERROR,
            f"inode {self.file.inode}: locks on it were lost with an earlier session of this"
            " mount; close it, and open it again",
        )


class OpenDirectory:
    """One opendir(3), and its ``stream``.

    ``fetched_version``: the version that opendir fetched from the servers, until the first page is
    read; otherwise 0. ``cached``: the kernel adds the entries read through this handle to its
    listing. ``read``: the kernel has read some. ``attributes``: as of the open. ``ahead``: the
    prefetched next page.
    """

    __slots__ = (
        "ahead",
        "attributes",
        "cached",
        "fetched_version",
        "inode",
        "is_in_use",
        "read",
        "stream",
    )

    def __init__(self, attributes: Attributes) -> None:
        self.inode = attributes.inode
        self.attributes = attributes
        self.stream = DirectoryStream()
        self.ahead: PageAhead | None = None
        self.fetched_version = 0
        self.cached = False
        self.read = False
        self.is_in_use = False
        """A program is known to have it open. A handle of ``open_listing`` outlasts its reader."""


class _ByHandle[H](dict[int, H]):
    def __missing__(self, handle: int) -> H:
        raise TideError(Code.STALE_HANDLE, f"handle {handle} is not open")


class Handles[H]:
    """Open objects by handle. No handle is used twice."""

    def __init__(self) -> None:
        self._open: _ByHandle[H] = _ByHandle()
        self.get: Callable[[int], H] = self._open.__getitem__
        """The object with this handle. Raises STALE_HANDLE if it is not open."""
        self._next = 1

    def add(self, opened: H, reserved: int = 0) -> int:
        """Return the handle of a new object: a new one, unless one was ``reserved``."""
        handle = reserved or self._next
        self._next += not reserved
        self._open[handle] = opened
        return handle

    def reserve(self) -> int:
        """A handle whose object may be added later."""
        self._next += 1
        return self._next - 1

    def all(self) -> list[H]:
        return list(self._open.values())

    def by_handle(self) -> dict[int, H]:
        return dict(self._open)

    @property
    def next_handle(self) -> int:
        return self._next

    def inherit(self, opened: dict[int, H], next_handle: int) -> None:
        """Adopt the handles of a predecessor."""
        self._open.update(opened)
        self._next = next_handle

    def pop(self, handle: int) -> H:
        return self._open.pop(handle) if handle in self._open else self.get(handle)


class HandleTables:
    """The open files and directories of a mount."""

    def __init__(self) -> None:
        self.files: Handles[OpenFile] = Handles()
        self.directories: Handles[OpenDirectory] = Handles()

    def on(self, inodes: Collection[int]) -> list[OpenFile | OpenDirectory]:
        """The files and directories that are open on any of these inodes."""
        files = [opened for opened in self.files.all() if opened.file.inode in inodes]
        return files + [opened for opened in self.directories.all() if opened.inode in inodes]


class OpenFiles:
    """Opens and closes files, and keeps the metaservers informed."""

    def __init__(
        self,
        meta: MetaServers,
        files: FileTable,
        metadata: Metadata,
        tables: HandleTables,
        processes: LockingProcesses,
        *,
        leases: bool,
    ) -> None:
        """``leases``: files may be opened under a lease."""
        self.handles = tables.files
        self.directories = tables.directories
        self.processes = processes
        self.unannounced: set[int] = set()
        """Inodes that are open under a lease, without the knowledge of the metaservers."""
        self.closing = InProgress()
        """Inodes for which an open file with locks is being closed. The kernel does not wait for
        the last close(2), which ends flock(2) and open-file-description locks. A process that
        closes a file and locks it again must not conflict with its own old lock, so new locks wait
        for these closes."""
        self._announcing = InProgress()
        self._pinned: Counter[int] = Counter()
        self._meta = meta
        self._files = files
        self._metadata = metadata
        self._leases = leases

    def usable(self, handle: int) -> OpenFile:
        """The open file with this handle. Raises EIO if locks on it were lost."""
        opened = self.handles.get(handle)
        if opened.lost:
            raise opened.loss()
        return opened

    # --- opening and closing

    def open_leased(self, inode: int) -> File | None:
        """Open a file under its lease. Returns None if there is no lease."""
        if not self._leases:
            return None
        cached = self._metadata.attributes.get_valid(inode)
        if cached is None or not cached.attributes.links:
            return None
        file = self._files.get(cached.attributes)
        # The open must wait until the lost changes are dropped, which only the slow path does.
        if file.lost is not None:
            return None
        self.open_unannounced(file)
        return file

    def open_unannounced(self, file: File) -> None:
        """Open a file without a request. The mount must not have acted on the end of its lease."""
        if not file.openings:
            self.unannounced.add(file.inode)
        self._meta.opened(file.inode, known=file.inode not in self.unannounced)
        self._files.opened(file)

    def open_answered(self, reply: Content) -> File:
        """Open a file for which the servers have executed an Open."""
        attributes = reply.attributes
        inode = attributes.inode
        # The open is counted even if it fails below: only then does a Release follow, without which
        # the servers would retain the file.
        self._meta.opened(inode)
        self.unannounced.discard(inode)
        self._metadata.absorb(attributes, leased=reply.leased)
        if attributes.links == 0 and not self.is_open(inode) and inode not in self._pinned:
            # Another client has removed the last name: the kernel looks the path up again.
            self._meta.released(inode)
            gone = TideError(Code.STALE_HANDLE, f"inode {inode} has no name any more")
            self._metadata.failed(inode, gone)
            raise gone
        return self._opened(attributes)

    def pin(self, inode: int) -> Callable[[], None]:
        """Record that a lookup has opened an inode on the leader, until the result is called."""
        self._meta.opened(inode)
        self._pinned[inode] += 1

        def unpin() -> None:
            self._pinned -= Counter([inode])
            self._meta.released(inode)

        return unpin

    def open_created(self, attributes: Attributes, *, is_local: bool = False) -> File:
        """Open a file that the same call has created. ``is_local``: no server knows it yet."""
        self._meta.opened(attributes.inode)
        if is_local:
            self.unannounced.add(attributes.inode)
        else:
            self.unannounced.discard(attributes.inode)
        return self._opened(attributes)

    def is_open(self, inode: int) -> bool:
        file = self._files.peek(inode)
        return file is not None and file.openings > 0

    def _opened(self, attributes: Attributes) -> File:
        file = self._files.get(attributes)
        self._files.opened(file)
        return file

    def released(self, file: File) -> None:
        """Close a file."""
        self._files.released(file)
        self._meta.released(file.inode, known=file.inode not in self.unannounced)
        if not file.openings:
            self.unannounced.discard(file.inode)
            if file.inode in self.processes.bound:
                self.processes.file_closed(file.inode)
        self._metadata.closed(file)

    def renumber(self, numbers: Mapping[int, int]) -> None:
        """Renumber inodes that no server knows yet. Open files continue to work; names are looked
        up again."""
        for directory in self.directories.all():
            directory.inode = numbers.get(directory.inode, directory.inode)
        self._metadata.renumber(numbers)
        for old, new in numbers.items():
            file = self._files.renumber(old, new)
            for _ in range(0 if file is None else file.openings):
                self._meta.released(old, known=False)
                self._meta.opened(new, known=False)
            if old in self.unannounced:
                self.unannounced.remove(old)
                self.unannounced.add(new)

    # --- errors of earlier writes

    def report_errors(
        self,
        what: File | OpenDirectory,
        opened: OpenFile | OpenDirectory,
        flushing: MaybeAwaitable[None],
        *,
        closes: bool = False,
    ) -> MaybeAwaitable[None]:
        """Wait for ``flushing``, then raise any earlier write-back error of ``what`` that
        ``opened`` has not reported yet."""
        errors = self._files.errors
        if flushing is None and not errors.inodes:
            return None
        return then(
            flushing,
            lambda _: errors.raise_unreported(what.inode, opened, syncs=not closes),
            lambda error: errors.reported(what.inode, opened, error),
        )

    # --- announcing opens to the metaservers

    async def announce(self, inodes: Iterable[int]) -> None:
        """Announce the unannounced opens among these inodes. They are announced one at a time,
        since a file may be closed meanwhile."""
        for inode in list(inodes):
            if inode in self.unannounced:
                self._announcing.begins(inode)
                try:
                    await self._announce(inode)
                finally:
                    self._announcing.ends(inode)

    async def _announce(self, inode: int) -> None:
        self.unannounced.discard(inode)  # from now on a close must be reported
        self._meta.opened(inode)  # it may be closed before the servers answer
        try:
            await self._meta.start_exchange(Open(inode, 0))
        except TideError as error:
            log.warning("the open of inode %d cannot be reported to the servers: %s", inode, error)
        finally:
            self._meta.released(inode)

    def before_removal(self, parent: int, name: bytes) -> Awaitable[None] | None:
        """Wait until the metaservers know whether the file with this name is open; None if they do.
        Otherwise removing a last name would delete an open file."""
        # An inode leaves ``unannounced`` when its Open is sent, and the removal could overtake
        # that.
        if self._announcing.inodes:
            return self._after_announcements(parent, name)
        if not self.unannounced:
            return None
        inode = self._metadata.names.get(parent, name)
        # The name is not cached, so it may refer to any of the open files.
        if inode is None:
            return self.announce(list(self.unannounced))
        return (
            self.announce([inode]) if isinstance(inode, int) and inode in self.unannounced else None
        )

    async def _after_announcements(self, parent: int, name: bytes) -> None:
        await self._announcing.wait_idle()
        # Further files may have been opened during the wait.
        await settled(self.before_removal(parent, name))

    def is_announcing(self, inodes: Iterable[int]) -> bool:
        """Whether the announcement of one of these inodes is in progress."""
        return not all(map(self._announcing.is_none, inodes))

    async def wait_announced(self, inodes: Iterable[int]) -> None:
        """Wait for the announcements of these inodes that are in progress."""
        for inode in inodes:
            await self._announcing.wait_none(inode)
