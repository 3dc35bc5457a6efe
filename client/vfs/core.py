"""Assembles the components of a mount that are the same in every mode.

Each component is given the components that it calls, so they are constructed in dependency order.
A component that calls a later one does so through ``Core``.
File data is cached differently in each mode, by a layer on top (`file_contents.py`).
"""

from typing import NamedTuple

import trio

from ...fs.limits import CACHE_BYTES
from ...fs.ports.clock import Clock
from ...fs.ports.randomness import Randomness
from ..cache.atimes import AtimeUpdates
from ..cache.claim_rule import ClaimRule
from ..feed.closes import CloseReports, FeedLink
from ..file_io.backend import Backend
from ..file_io.deferred import DeferredWrites
from ..file_io.file_table import FileTable
from ..file_io.read import Reader
from ..file_io.writeback_errors import WritebackErrors
from ..file_io.writer import Writer
from ..leases.table import LeaseTable
from ..locks.processes import LockingProcesses
from ..modes import Mode, ValidityBasis
from ..modlog.journaling import Journaling
from ..modlog.log import LoggedCloses, WriteBackLog
from ..modlog.predict import ExclusiveView
from ..modlog.tails import Tails
from ..modlog.write_back import new_write_back
from ..options import AccessTimes
from ..salvage.changes import Salvage
from ..servers.chunks.client import ChunkClient
from ..servers.interface import MetaServers
from ..servers.known_access import KnownAccess
from ..servers.known_rivals import KnownRivals
from .attributes import InodeAttributes
from .clone_relay import CloneRelay
from .directories import Directories
from .directory_pages import DirectoryPages
from .emulation import Emulation
from .free_space import FreeSpace
from .kernel import Kernel
from .leases import Leases
from .local_changes import LocalChanges, WriteLeases
from .lost_changes import LostChanges
from .metadata import FileCache, Metadata
from .mount_xattrs import MountXattrs, OfflineReports, TreeSizeXattrs
from .names import Names
from .open_files import HandleTables, OpenFiles
from .past_directories import PastDirectories
from .prefetch.contents import ContentPrefetch
from .prefetch.listings import Prefetch, TreeWalks
from .privileges import Privileges
from .questions import Questions
from .recalls import Recalls
from .revalidation import TimedRevalidation
from .session_locks import SessionLocks
from .snapshot_xattrs import SnapshotXattrs
from .write_back_users import Components, CoreWriteBackUsers
from .xattrs import ExtendedAttributes, ModeAttributes

CHUNKS_TIMEOUT_MS = 4_000
"""A mount that can work offline waits this long for chunkservers."""


class Environment(NamedTuple):
    """The services and options that a vfs is given."""

    meta: MetaServers
    chunks: ChunkClient
    clock: Clock
    """Its wall time is the leader's."""
    mode: Mode
    nursery: trio.Nursery
    """The nursery for background tasks. It must stay open until the vfs is closed."""
    emulation: Emulation
    overview: OfflineReports | None
    """The source of status reports for users, in a mode that can work offline."""
    feed: FeedLink | None
    """Where closed files are reported for change feeds; None: they are not."""
    salvage: Salvage
    randomness: Randomness
    timeout_ms: int | None = None
    """The timeout of a soft mount; None: a hard mount."""
    cache_bytes: int = CACHE_BYTES
    host: str = ""
    """The name of this machine. Pids from other machines have no meaning on it."""
    access_times: AccessTimes = AccessTimes.RELATIVE
    directory_access_times: bool = True
    fsync_publishes: bool = True
    merges_appends: bool = True
    """With session semantics, false if an append is an ordinary write (``-o append=close``)."""
    write_back: bool = True
    """Whether the write-back log is used, in modes with leases."""
    clones: CloneRelay | None = None
    journal: Journaling | None = None
    """None if the changes belong to the program that runs this client, and end with it."""
    rivals: KnownRivals | None = None
    """None: there are none."""
    access: KnownAccess | None = None
    """None: it is unlimited."""


class Core:
    """The components of a vfs. ``file_cache`` is the file cache, in a mode that has one."""

    def __init__(self, environment: Environment, file_cache: FileCache | None) -> None:
        self.mode = environment.mode
        self.meta = environment.meta
        self.clock = environment.clock
        self.nursery = environment.nursery
        self.host = environment.host
        self.salvage = environment.salvage
        self.fsync_publishes = environment.fsync_publishes
        self.merges_appends = environment.merges_appends
        self.emulation = environment.emulation
        self.journal = environment.journal
        journal_id = 0 if self.journal is None else self.journal.id
        users = self.write_back_users = CoreWriteBackUsers(self.host, self.salvage, journal_id)
        self._assemble_caches(environment, file_cache)
        if self.journal is not None:
            self.journal.attach(self.changes, users.last_seen, self.salvage)
        self._assemble_write_back(environment, file_cache, users)
        self._assemble_file_io(environment, file_cache, users)
        self._assemble_coherence(file_cache)
        self._assemble_attribute_calls(environment, file_cache)
        self._assemble_directory_calls(file_cache)
        users.attach(
            Components(
                self.meta,
                self.emulation,
                self.changes,
                self.locking_processes,
                self.files,
                self.metadata,
                self.closes,
                self.backend,
                self.leases,
                self.reader,
                self.writer,
                self.deferred_writes,
                self.lost_changes,
            )
        )

    def _assemble_caches(self, environment: Environment, file_cache: FileCache | None) -> None:
        """What the mount knows about inodes, and which of them are open, locked or changed."""
        clock = self.clock
        mode = self.mode
        processes = self.locking_processes = LockingProcesses(
            self._is_open, self._discard, self.emulation.check_use, self._unsent_until
        )
        changes = self.changes = WriteBackLog(processes.bound)
        handles = HandleTables()
        lease_table = self._lease_table = LeaseTable(self._is_in_use)
        self.kernel = Kernel(leases=mode.leases)
        self.free_space = FreeSpace(self.meta, clock, leases=mode.leases)
        self.files = FileTable(
            environment.cache_bytes,
            deferred=changes.kept,
            errors=WritebackErrors(handles.on, environment.salvage),
        )
        self.metadata = Metadata(
            self.meta,
            clock,
            mode,
            lease_table,
            changes,
            AtimeUpdates(environment.access_times, directories=environment.directory_access_times),
            self.free_space,
            self.files,
            self.kernel,
            file_cache,
            ClaimRule(environment.rivals or KnownRivals(exist=False), clock),
        )
        self.open_files = OpenFiles(
            self.meta, self.files, self.metadata, handles, processes, leases=mode.leases
        )

    def _assemble_write_back(
        self, environment: Environment, file_cache: FileCache | None, users: CoreWriteBackUsers
    ) -> None:
        """The changes that are applied locally first, and the closes that are sent with them."""
        clock = self.clock
        nursery = self.nursery
        mode = self.mode
        changes = self.changes
        self.tails = Tails(self.meta, changes, nursery, is_enabled=not mode.disconnects)
        self._exclusive = ExclusiveView(
            self.metadata.attributes,
            self.metadata.names,
            self.files.is_inline,
            changes.is_new,
            shows_xattrs=not mode.disconnects,
        )
        self.write_back = new_write_back(
            self.meta,
            clock,
            nursery,
            self._exclusive,
            self._lease_table,
            changes,
            LoggedCloses(self.files.is_written),
            self.tails,
            self.metadata.mispredicted,
            self.open_files.renumber,
            users,
            self.journal,
            environment.access or KnownAccess(),
            watched=() if environment.feed is None else environment.feed.meta.feeds.volumes,
            enabled=mode.write_back and environment.write_back,
            only_whole_files=mode.disconnects,
        )
        self.metadata.claim_rule.rivals.on_arrival.append(self._send_claims)
        self.write_back.on_lost_claim.append(self.locking_processes.lose_claim)
        self.closes = None
        if environment.feed is not None:
            self.closes = CloseReports(
                environment.feed,
                nursery,
                self.files,
                self.metadata.attributes,
                self.write_back,
                changes,
                lambda inode: file_cache is not None and bool(file_cache.changed(inode)),
            )

    def _assemble_file_io(
        self, environment: Environment, file_cache: FileCache | None, users: CoreWriteBackUsers
    ) -> None:
        """Reads and writes of chunks, and the leases under which they are cached."""
        clock = self.clock
        nursery = self.nursery
        mode = self.mode
        self.backend = Backend(
            self.meta,
            environment.chunks,
            clock,
            environment.randomness,
            nursery,
            self.metadata.absorb,
            environment.timeout_ms,
            self.write_back,
            self.changes,
            self.tails,
            self.write_back.window,
            buffers=not (mode.write_through or mode.session_semantics),
            offline_timeout_ms=CHUNKS_TIMEOUT_MS if mode.disconnects else None,
            bound=self.locking_processes.bound,
            salvage=environment.salvage,
        )
        self.leases = Leases(
            self.meta, self.metadata, self.write_back, file_cache, exist=mode.leases
        )
        self.reader = Reader(self.backend, self.files.blocks.capacity_bytes)
        self.writer = Writer(self.backend, self.files, self.leases.reacquire_write_lease)
        self.deferred_writes = DeferredWrites(self.backend, self.writer, users.park)

    def _assemble_coherence(self, file_cache: FileCache | None) -> None:
        """Write leases and locks, and what follows when the leader recalls them or they expire."""
        clock = self.clock
        nursery = self.nursery
        mode = self.mode
        self.write_leases = WriteLeases(
            self.meta, clock, nursery, self.metadata, self.leases, self.write_back, self._exclusive
        )
        self.local_changes = LocalChanges(
            self.metadata, self.write_leases, self.write_back, self.changes, self.emulation
        )
        self.locks = SessionLocks(
            self.backend,
            mode,
            self.files,
            self.metadata,
            self.open_files,
            self.leases,
            self.writer,
            self.deferred_writes,
            file_cache,
            self.kernel,
        )
        self.lost_changes = LostChanges(
            self.changes,
            self.tails,
            self.files,
            self.metadata,
            self.writer,
            self.locks,
            self.salvage,
        )
        self.recalls = Recalls(
            self.meta,
            clock,
            nursery,
            self.files,
            self.metadata,
            self.open_files,
            self.kernel,
            self.leases,
            self.write_leases,
            self.write_back,
            self.changes,
            self.tails,
            self.writer,
            self.locks.holdings,
            reports_stuck=not self.mode.disconnects,
        )

    def _assemble_attribute_calls(
        self, environment: Environment, file_cache: FileCache | None
    ) -> None:
        """The system calls on attributes and extended attributes."""
        meta = self.meta
        clock = self.clock
        mode = self.mode
        self.attributes = InodeAttributes(
            self.files,
            self.metadata,
            self.open_files,
            self.local_changes,
            self.locks.appender,
            leases=mode.leases,
        )
        mount_xattrs = MountXattrs(
            meta,
            clock,
            mode,
            self.files,
            self.metadata,
            self.open_files,
            self.locks.holdings.held,
            environment.overview,
            file_cache,
            self.kernel,
        )
        sizes = TreeSizeXattrs(
            meta,
            self.files,
            self.writer,
            self.write_back,
            self.emulation,
            publishes_on_close=mode.session_semantics,
        )
        mount_xattrs.values.update(sizes.values)
        self.past = PastDirectories(meta, self.metadata)
        self.xattrs = ExtendedAttributes(
            meta,
            self.metadata,
            self.local_changes,
            self._exclusive,
            self.attributes,
            mount_xattrs,
            ModeAttributes(meta, self.metadata, self.attributes, self.local_changes, self.kernel),
            SnapshotXattrs(meta, environment.emulation),
            environment.feed,
            environment.clones,
            Questions(meta, environment.emulation, self.past, sizes.send_changes),
        )
        self.privileges = Privileges(self.metadata, self.xattrs, self.kernel, mode)

    def _assemble_directory_calls(self, file_cache: FileCache | None) -> None:
        """The system calls on names and directories, and the prefetching that they start."""
        meta = self.meta
        clock = self.clock
        nursery = self.nursery
        mode = self.mode
        self.pages = DirectoryPages(meta, mode, self.metadata)
        walks = TreeWalks(meta, clock, nursery, self.metadata, self.pages, self.changes)
        self.prefetch = Prefetch(meta, clock, nursery, mode, self.metadata, self.pages, walks)
        self.content_prefetch = ContentPrefetch(self.backend, self.metadata, self.files, file_cache)
        self.directories = Directories(
            meta,
            clock,
            nursery,
            mode,
            self.metadata,
            self.open_files,
            self.kernel,
            self.files.errors,
            self.write_back,
            self.emulation,
            self.pages,
            self.prefetch,
        )
        self.names = Names(
            meta,
            mode,
            self.metadata,
            self.open_files,
            self.kernel,
            self.local_changes,
            self.prefetch,
            self._exclusive,
            self.locks.holdings,
            self.past,
        )
        self.revalidation = None
        if mode.attributes.basis is ValidityBasis.UNTIL:
            self.revalidation = TimedRevalidation(clock, nursery, self.metadata, self.names)

    # --- calls of earlier components to later ones

    def _unsent_until(self) -> int:
        return self.changes.end if self.changes.count else 0

    def _send_claims(self) -> None:
        """Send what was buffered while this mount had no rival."""
        if self.changes.count:
            self.write_back.hurry()

    def _discard(self, inode: int) -> None:
        self.locks.discard(inode)

    def _is_open(self, inode: int) -> bool:
        return self.open_files.is_open(inode)

    def _is_in_use(self, inode: int) -> bool:
        """Whether an inode has changes or lock releases that the servers have not applied."""
        file = self.files.peek(inode)
        return (
            self.changes.touches(inode)
            or (file is not None and file.needs_write_lease)
            or inode in self.locks.holdings.released
        )
