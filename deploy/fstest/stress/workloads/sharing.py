"""The bookkeeping of a workload in which all mounts change the same files."""

import os
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path

from ...testbed.time_source import now_s
from ..checkers.costs import Harm
from ..checkers.exposure import WHOLE_FILE_MODES, ExposedChange, Exposure
from ..checkers.shared_register import OpenFile, WriteCall
from ..model import WorkloadStep
from ..worker import ConnectedPeriods, Worker
from .file_calls import sync_directory


@dataclass
class Handle:
    """An open file. ``is_synced``: fsync has followed the last of the ``changes``."""

    descriptor: int
    file: OpenFile
    changes: list[ExposedChange] = field(default_factory=list)
    is_synced: bool = False


class SharedFiles:
    """Tracks the open files, the uncommitted changes and the connection of each worker. A worker
    has each file open at most once."""

    def __init__(self, workers: list[Worker]) -> None:
        self._first = workers[0]
        self._connections = {worker.mount.name: ConnectedPeriods(worker) for worker in workers}
        self.handles: dict[Worker, dict[str, Handle]] = {worker: {} for worker in workers}
        self._changes: dict[Worker, list[ExposedChange]] = {worker: [] for worker in workers}

    def abandon(self, worker: Worker) -> None:
        """Close the descriptors of an interrupted worker. Its error may concern any uncommitted
        change."""
        for change in self._changes[worker]:
            change.failed = change.committed_s == inf
        self._changes[worker].clear()
        while self.handles[worker]:
            with suppress(OSError):
                os.close(self.handles[worker].popitem()[1].descriptor)

    def probe_if_due(self, worker: Worker) -> None:
        """Find out whether the mount is still connected. Called after each step."""
        self._connections[worker.mount.name].probe_if_due()

    def probe_connections(self) -> None:
        """Query all mounts, after the workers have finished."""
        for connection in self._connections.values():
            connection.probe()

    def exposure(self, least: Harm = Harm.DELAY) -> Exposure:
        """The faults and the connected periods so far. For ``least``, see ``Exposure``."""
        return Exposure(
            self._first.log.faults(),
            lambda mount, began_s, ended_s: self._connections[mount].was_connected(
                began_s, ended_s
            ),
            self._first.ledger,
            least,
        )

    def begin_change(
        self, worker: Worker, name: str, handle: Handle | None = None
    ) -> ExposedChange:
        """Return the record of a change that the worker is about to make.

        In ``coda``, a change through a descriptor is exposed to every fault since the open: after a
        conflict, the open file and its locks belong to the conflict copy
        (docs/spec/offline.md).
        """
        change = ExposedChange(worker.mount, now_s(), file=name)
        if handle is not None:
            handle.changes.append(change)
            if worker.mount.mode == "coda":
                change.began_s = handle.file.opened.began_s
        self._changes[worker].append(change)
        return change

    def open(self, worker: Worker, name: str, flags: int) -> Handle:
        """Open a file in the workload's directory, unless the worker has it open."""
        handles = self.handles[worker]
        if name not in handles:
            with worker.operation(f"open {name}", file=name) as step:
                descriptor = os.open(worker.directory / name, flags)
                handles[name] = Handle(descriptor, OpenFile(step, writable=flags != os.O_RDONLY))
        return handles[name]

    def end_write(self, worker: Worker, name: str, *, syncs: bool) -> None:
        """Record what the write that has just returned commits, and perhaps call fsync(2)."""
        handle = self.handles[worker][name]
        mode = worker.mount.mode
        if mode == "uncached":
            commit(handle.changes[-1:], synced=False)
        handle.is_synced = syncs
        if syncs:
            with worker.operation(f"fsync {name}", file=name, syncs_since_s=0) as step:
                if isinstance(handle.file.latest, WriteCall):
                    handle.file.latest.synced = step
                os.fsync(handle.descriptor)
            if mode not in WHOLE_FILE_MODES:
                commit(handle.changes, synced=True)

    def close(self, worker: Worker, name: str) -> Handle:
        """Close a file. In mode ``nfs``, that commits its changes."""
        with worker.operation(f"close {name}", file=name, reports=True) as step:
            handle = self.handles[worker].pop(name)
            os.close(handle.descriptor)
        handle.file.closed = step
        if worker.mount.mode == "nfs":
            commit(handle.changes, synced=False)
        return handle

    def create(self, name: str, data: bytes) -> WorkloadStep:
        """Create a file durably, through the first worker."""
        with self._first.operation(f"create {name}") as step:
            with (self._first.directory / name).open("xb", buffering=0) as file:
                file.write(data)
                os.fsync(file.fileno())
            sync_directory(self._first.directory)
        return step

    def sync_directory(self, worker: Worker) -> None:
        """Commit the mount's changes of names, and in ``afs`` and ``coda`` the files that it has
        closed."""
        with worker.operation("fsync the directory", reports=True):
            sync_directory(worker.directory)

    def conflict_copies(self, worker: Worker, name: str) -> list[str]:
        """The names of a file's conflict copies (docs/spec/offline.md)."""
        path = Path(name)
        with worker.operation("list the directory"):
            names = [entry.name for entry in worker.directory.iterdir()]
        prefix = f"{path.stem} (conflict"
        return sorted(
            entry for entry in names if entry.startswith(prefix) and entry.endswith(path.suffix)
        )


def commit(changes: list[ExposedChange], *, synced: bool) -> None:
    """Record that the changes are committed by now, and perhaps synced."""
    moment_s = now_s()
    for change in changes:
        change.committed_s = min(change.committed_s, moment_s)
        if synced:
            change.synced_s = min(change.synced_s, moment_s)
