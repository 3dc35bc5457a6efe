"""Passes the calls of the write-back log to the components that are built on it.

These components need the log, so they do not exist yet when the log is constructed. Each call
therefore finds its component in ``Core``.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from ...fs.attributes import Attributes
from ...fs.errors import TideError
from ...fs.imports import on_demand
from ...fs.messages.meta import Link, Rename
from ..cache.dentries import CachedNames, Places
from ..file_io.file import File
from ..modlog.log import Detached, Record, SentBatch, Stage

if TYPE_CHECKING:
    from ..file_io import detached as detaching
    from . import parked_data
    from .core import Core
else:
    detaching = on_demand("..file_io.detached", __package__)
    parked_data = on_demand(".parked_data", __package__)


class CoreWriteBackUsers:
    """Implements ``WriteBackUsers``."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.host, self.salvage = core.host, core.salvage

    @cached_property
    def stage(self) -> Stage:
        return self._core.deferred_writes.stage

    def sending(self, records: Sequence[Record], sent: SentBatch) -> None:
        self._core.emulation.sending(records, sent)

    def accepted(self, records: Iterable[Record]) -> None:
        self._core.emulation.accepted(records)
        if self._core.locking_processes.lingering:
            self._core.locking_processes.sent(self._core.changes.taken)

    def report_closes(self, inodes: list[int]) -> None:
        if inodes:
            assert self._core.closes is not None, "it has logged them"
            self._core.closes.all_closed(inodes)

    def lost(self, record: Record, cause: TideError) -> None:
        self._core.lost_changes.report(record, cause)

    def diverted(self, inode: int) -> None:
        self._core.lost_changes.diverted(inode)

    def yielded(self, record: Record) -> None:
        self._core.lost_changes.yielded(record)

    def places(self, without: Container[tuple[int, bytes]]) -> Places:
        return self._core.metadata.names.places(without)

    def cached_names(self, directory: int) -> CachedNames:
        return self._core.metadata.names.copy_of(directory)

    def last_seen(self, inode: int) -> tuple[Attributes, int] | None:
        cached = self._core.metadata.attributes.peek(inode)
        return None if cached is None else (cached.attributes, cached.parent)

    @cached_property
    def detached(self) -> Detached:
        core = self._core
        return detaching.DetachedWrites(core.backend, core.reader, core.writer)

    def park(self, file: File, error: TideError) -> None:
        core = self._core
        parked_data.ParkedData(core.backend, core.metadata, core.leases, core.writer, file, error)

    async def store_parked(self, request: Rename | Link) -> None:
        await parked_data.store_named(self._core.meta, self._core.files, request)
