"""The vfs: POSIX operations on top of caches and servers, for one mount in one mode.

It implements ``FileSystem`` of `client/vfs/interface.py`. Operations that the caches can answer
return immediately; all others return an awaitable. Each operation belongs to one component:

    names         lookup, create, link, remove, rename
    directories   opendir, readdir
    attributes    getattr, setattr
    xattrs        extended attributes, ACLs, the mode of a directory
    free_space    statfs
    files         open, create, read, write, flush, fsync, release, fallocate, lseek, copy
    file_locks    flock, fcntl

`core.py` assembles what these components use. `file_contents.py` defines what a mode adds.

Concurrency: all state belongs to the tasks of one trio loop. A method without ``async`` runs
without interruption. While an ``async`` method awaits, other tasks may write, truncate or commit
the file, or find that another client has changed it. So the method rereads what it relies on, or
holds the file's ``lock`` (see `client/file_io/writer.py`). All replies enter the caches through
`client/vfs/metadata.py`, which ignores replies older than the cached state.
"""

import logging
from collections.abc import Awaitable
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

import trio

from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.limits import ATIME_BATCH_MS, ATIME_UNMOUNT_TIMEOUT_MS
from ...fs.messages.locks import LocksGranted
from ..cache.dentries import Places
from ..locks.processes import LockingProcesses
from ..salvage.changes import WriteError
from ..servers.open_gate import OpenGate
from .core import Core
from .file_contents import FileContents
from .file_locks import FileLocks
from .files import FileOperations, Ranges
from .gated_opens import GatedOpens
from .interface import KernelCaches, Revalidating, UnsettledOpens
from .paged_files import PagedFiles

if TYPE_CHECKING:
    from . import cached_opens
else:
    cached_opens = on_demand(".cached_opens", __package__)

log = logging.getLogger(__name__)


class Unsent(NamedTuple):
    """What a mount would lose now."""

    size_bytes: int
    changes: int
    paths: list[bytes]


class Vfs:
    """The file system of one mount: implements ``FileSystem`` and ``SessionEvents``. The methods of
    the components are bound once, so that delegation costs nothing. This class fixes the order in
    which the components receive session events."""

    def __init__(self, core: Core, contents: FileContents, gate: OpenGate | None = None) -> None:
        """``contents`` must have been created for the same ``core``."""
        self.core = core
        self.contents = contents
        self._gate = gate
        self.counters = core.meta.counters
        self.locking_processes: LockingProcesses | None = core.locking_processes
        self.revalidation: Revalidating | None = core.revalidation
        self._bind_namespace(core)
        xattrs = core.xattrs
        self.getattr = contents.getattr
        self.setattr = contents.setattr
        self.getxattr = xattrs.getxattr
        self.listxattr = xattrs.listxattr
        self.setxattr = xattrs.setxattr
        self.removexattr = xattrs.removexattr
        self.statfs = core.free_space.statfs
        locks = FileLocks(core, contents)
        self.getlk = locks.getlk
        self.setlk = locks.setlk
        self.unlock = locks.unlock
        self.wait_lock_queued = core.locks.manager.wait_queued
        files = self.file_operations = FileOperations(core, contents, locks)
        opens = files if gate is None else GatedOpens(files, core, gate)
        self.open = opens.open
        self.create = opens.create
        self.tmpfile = opens.tmpfile
        self.read = files.read
        self.write = files.write
        self.fsync = files.fsync
        self.begin_read = files.begin_read
        self.copy_of = files.copy_of
        self.refuse_store = files.refuse_store
        self.before_flush = files.before_flush
        self.flush = files.flush
        self.flush_unreported = files.flush_unreported
        self.release = files.release
        ranges = Ranges(core.open_files, contents.ranges)
        self.fallocate = ranges.fallocate
        self.lseek = ranges.lseek
        self.copy_file_range = ranges.copy_file_range
        core.meta.listen(self)

    def _bind_namespace(self, core: Core) -> None:
        names = core.names
        directories = core.directories
        self.lookup = names.lookup
        self.forget = names.forget
        self.readlink = names.readlink
        self.mknod = names.mknod
        self.mkdir = names.mkdir
        self.symlink = names.symlink
        self.link = names.link
        self.unlink = names.unlink
        self.rmdir = names.rmdir
        self.rename = names.rename
        self.lookup_pinned = names.lookup_pinned
        self.opendir = directories.opendir
        self.readdir = directories.readdir
        self.releasedir = directories.releasedir
        self.fsyncdir = directories.fsyncdir
        self.open_listing = directories.open_listing
        self.listing_state = directories.listing_state
        self.sync_directory = directories.sync_directory

    @cached_property
    def cached_opens(self) -> UnsettledOpens | None:
        """Only the kernel driver uses them."""
        if not (self.core.mode.leases and isinstance(self.contents, PagedFiles)):
            return None
        return cached_opens.CachedOpens(self.core, self.contents, self._gate)

    @property
    def kernel(self) -> KernelCaches | None:
        """The driver's interface to the kernel's caches. Set once there is a driver."""
        return self.core.kernel.caches

    @kernel.setter
    def kernel(self, caches: KernelCaches | None) -> None:
        self.core.kernel.attach(caches)

    @property
    def unwritten_bytes(self) -> int:
        """The number of bytes written on this mount that no server has."""
        return self.core.metadata.unwritten_bytes

    @property
    def has_unsent(self) -> bool:
        """Whether any data or change is only in this process."""
        return bool(self.unwritten_bytes or self.core.write_back.unsent()[0])

    def leave_in_journal(self) -> int:
        """Complete the journal, and return the number of unsent changes; 0 if it lacks some."""
        count = self.core.changes.count
        return count if count and self.core.write_back.leave_in_journal() else 0

    @property
    def unjournaled_bytes(self) -> int:
        """Those of the ``unwritten_bytes`` that would end with this process."""
        files = self.core.files.modified() if self.leave_in_journal() else ()
        return self.unwritten_bytes - sum(
            file.writes.changes.bytes for file in files if file.has_deferred and file.parked is None
        )

    def unsent(self, root: int, above: Places | None = None) -> Unsent:
        """Describe the changes that no server has. ``root`` is the inode at the mount point.
        ``above``: further entries, which are not in this cluster."""
        files = self.core.files
        (changes, inodes) = self.core.write_back.unsent()
        copies = (file for file in files.all_open() if file.is_cached_whole and file.writers)
        inodes += (file.inode for file in (*files.modified(), *copies))
        paths = self.core.metadata.names.paths(set(inodes), root, above)
        return Unsent(self.unwritten_bytes, changes, list(paths))

    # --- the mount

    async def run(self) -> None:
        """Write back changes and access times, until cancelled."""
        async with trio.open_nursery() as nursery:
            self.contents.start(nursery)
            nursery.start_soon(self.core.write_back.run)
            while True:
                await trio.sleep(ATIME_BATCH_MS / 1000)
                await self.core.metadata.send_atime_updates()

    async def close(self) -> None:
        """Write everything back, before the mount ends.

        Raises an error if data could not be stored, also for earlier losses that no application has
        seen and that the user has not discarded. Changes that stay in the journal are no error.
        """
        failures = [TideError(Code.DISCONNECTED, "the client ended before it was sent")]
        unsent: list[int] = []
        try:
            failures = await self.contents.close()
        finally:
            if failures:
                is_journaled = bool(self.leave_in_journal())
                unsent = self.core.lost_changes.save_unsent(failures[0], is_journaled=is_journaled)
                if is_journaled and not unsent:
                    failures = []
            self.core.lost_changes.end_waiting()
        errors = self.core.files.errors.take_unreported()
        errors += (WriteError(unsent, failure) for failure in failures)
        if self.core.closes is not None:
            await self.core.closes.finish()
        with trio.move_on_after(self.core.meta.round_trip().timeout_s(ATIME_UNMOUNT_TIMEOUT_MS)):
            await self.core.metadata.send_atime_updates()
        if errors:
            await self.core.salvage.wait_saved()
        if (error := self.core.salvage.final_error(errors)) is not None:
            log.warning("some writes to this mount could not be stored: %s", error)
            raise error

    # --- the session

    async def resuming(self) -> None:
        """If leases cover mappings, end them, and wait until the kernel has dropped its pages."""
        if self.core.mode.leases and isinstance(self.contents, PagedFiles):
            self.leases_to_reclaim()
            await self.contents.drop_pages()

    def leases_to_reclaim(self) -> list[int]:
        """Before the session is resumed on a new connection, return the write leases to reclaim:
        those of inodes with changes that must not be seen in part."""
        if self.core.revalidation is not None:
            self.core.revalidation.if_resumed()
        return self.core.recalls.disconnected()

    def linked(self) -> None:
        """Handle a new connection: end the leases of the old one, then query for missed lock
        grants."""
        self.core.recalls.connected()
        self.core.locks.manager.linked()

    def lapsed(self, session: int) -> None:
        """Handle the expiry of a session whose locks may be reclaimed."""
        self.core.recalls.expired()
        self.core.locks.lapsed()
        self.core.locks.manager.lapsed(session)

    def reclaimed(self, session: int, locked: set[int]) -> None:
        """Move the remaining locks to the new session, and fence the holders of the others."""
        self.core.locks.manager.reclaimed(session, locked)

    def expired(self, session: int) -> None:
        """Handle the expiry of a session with all its locks."""
        self.core.recalls.expired()
        self.core.locks.lapsed()
        self.core.locks.manager.expired(session)

    def granted(self, notice: LocksGranted) -> None:
        """Handle the grant of locks that were waited for."""
        self.core.locks.manager.granted(notice)

    def downgraded(self) -> list[int]:
        """Downgrade write leases to shared leases. Returns the inodes whose write leases are in use
        and are retained."""
        return self.core.recalls.downgraded()

    def recalled(self, inodes: list[int], generation: int = 0) -> Awaitable[None] | None:
        """End the leases of these inodes."""
        return self.core.recalls.recalled(inodes, generation)
