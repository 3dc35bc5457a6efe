"""Passes the calls of the write-back log to the components that are built on it.

These components need the log, so they do not exist yet when the log is constructed. They are
attached afterwards.
"""

from collections.abc import Container, Iterable, Mapping, Sequence, Set
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from ...fs.attributes import Attributes
from ...fs.errors import TideError
from ...fs.imports import on_demand
from ...fs.messages.meta import Link, Rename
from ..cache.dentries import CachedNames, Places
from ..feed.closes import CloseReports
from ..file_io.backend import Backend
from ..file_io.deferred import DeferredWrites
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.read import Reader
from ..file_io.writer import Writer
from ..locks.processes import LockingProcesses
from ..modlog.log import Detached, Record, SentBatch, Stage, WriteBackLog
from ..salvage.changes import Salvage
from ..servers.interface import MetaServers
from .emulation import Emulation
from .leases import Leases
from .lost_changes import LostChanges
from .metadata import Metadata

if TYPE_CHECKING:
    from ..file_io import detached as detaching
    from . import parked_data
else:
    detaching = on_demand("..file_io.detached", __package__)
    parked_data = on_demand(".parked_data", __package__)


class Components(NamedTuple):
    """The components of the vfs that the calls of the log reach."""

    meta: MetaServers
    emulation: Emulation
    changes: WriteBackLog
    locking_processes: LockingProcesses
    files: FileTable
    metadata: Metadata
    closes: CloseReports | None
    backend: Backend
    leases: Leases
    reader: Reader
    writer: Writer
    deferred_writes: DeferredWrites
    lost_changes: LostChanges


class CoreWriteBackUsers:
    """Implements ``WriteBackUsers``."""

    def __init__(self, host: str, salvage: Salvage, journal: int) -> None:
        self._journal = journal
        self.host = host
        self.salvage = salvage
        self.inherited: tuple[Mapping[int, tuple[Attributes, int]], Places] | None = None
        """In place of the caches: ``last_seen`` and ``places`` for the changes of a journal."""

    def attach(self, components: Components) -> None:
        """Must precede the first call of the log."""
        self._parts = components

    @cached_property
    def stage(self) -> Stage:
        return self._parts.deferred_writes.stage

    def sending(self, records: Sequence[Record], sent: SentBatch) -> None:
        self._parts.emulation.sending(records, sent, self._journal)

    def accepted(self, records: Iterable[Record]) -> None:
        self._parts.emulation.accepted(records, self._journal, self._parts.changes.taken)
        if self._parts.locking_processes.lingering:
            self._parts.locking_processes.sent(self._parts.changes.taken)

    def report_closes(self, inodes: list[int]) -> None:
        if inodes:
            assert self._parts.closes is not None, "it has logged them"
            self._parts.closes.all_closed(inodes)

    def lost(self, record: Record, cause: TideError) -> None:
        self._parts.lost_changes.report(record, cause)

    def diverted(self, inode: int) -> None:
        self._parts.lost_changes.diverted(inode)

    def yielded(self, record: Record) -> None:
        self._parts.lost_changes.yielded(record)

    def places(self, without: Container[tuple[int, bytes]]) -> Places:
        if self.inherited is not None:
            return {at: entry for at, entry in self.inherited[1].items() if entry not in without}
        return self._parts.metadata.names.places(without)

    def cached_names(self, directory: int) -> CachedNames:
        return self._parts.metadata.names.copy_of(directory)

    def last_seen(self, inode: int) -> tuple[Attributes, int] | None:
        if self.inherited is not None:
            return self.inherited[0].get(inode)
        cached = self._parts.metadata.attributes.peek(inode)
        return None if cached is None else (cached.attributes, cached.parent)

    def cached_links(self, files: Set[int]) -> Mapping[int, list[int]]:
        return self._parts.metadata.names.directories_of(files)

    @cached_property
    def detached(self) -> Detached:
        parts = self._parts
        return detaching.DetachedWrites(parts.backend, parts.reader, parts.writer)

    def park(self, file: File, error: TideError) -> None:
        parts = self._parts
        parked_data.ParkedData(
            parts.backend, parts.metadata, parts.leases, parts.writer, file, error, self.last_seen
        )

    async def store_parked(self, request: Rename | Link) -> None:
        await parked_data.store_named(self._parts.meta, self._parts.files, request)
