"""The bookkeeping of a workload in which all mounts change the same files."""

import os
from contextlib import suppress
from math import inf
from pathlib import Path

from ..checkers.exposure import Change, Exposure
from ..connection import Connection
from ..model import Step
from ..time_source import now_s
from ..worker import Worker
from .file_calls import sync_directory


class SharedFiles:
    """Tracks the descriptors, the uncommitted changes and the connection of each worker."""

    def __init__(self, workers: list[Worker]) -> None:
        self._first = workers[0]
        self._connections = {worker.mount.name: Connection(worker) for worker in workers}
        self._descriptors: dict[Worker, dict[int, Step]] = {worker: {} for worker in workers}
        self._changes: dict[Worker, list[Change]] = {worker: [] for worker in workers}

    def abandon(self, worker: Worker) -> None:
        """Close the descriptors of an interrupted worker. Its error may concern any uncommitted
        change."""
        for change in self._changes[worker]:
            change.failed = change.committed_s == inf
        self._changes[worker].clear()
        while self._descriptors[worker]:
            with suppress(OSError):
                os.close(self._descriptors[worker].popitem()[0])

    def probe_if_due(self, worker: Worker) -> None:
        """Find out whether the mount is still connected. Called after each step."""
        self._connections[worker.mount.name].probe_if_due()

    def probe_connections(self) -> None:
        """Query all mounts, after the workers have finished."""
        for connection in self._connections.values():
            connection.probe()

    def exposure(self) -> Exposure:
        """The faults and the connected periods so far."""
        return Exposure(
            self._first.log.faults(),
            lambda mount, began_s, ended_s: self._connections[mount].was_connected(
                began_s, ended_s
            ),
            self._first.ledger,
        )

    def begin_change(self, worker: Worker, descriptor: int | None = None) -> Change:
        """Return the record of a change that the worker is about to make.

        In ``coda``, a change through a descriptor is exposed to every fault since the open: after a
        conflict, the open file and its locks belong to the conflict copy
        (docs/reference/offline.md).
        """
        change = Change(worker.mount, now_s())
        if descriptor is not None and worker.mount.mode == "coda":
            change.began_s = self._descriptors[worker][descriptor].began_s
        self._changes[worker].append(change)
        return change

    def open(self, worker: Worker, name: str, flags: int) -> tuple[int, Step]:
        """Open a file in the workload's directory, and return the descriptor."""
        with worker.operation(f"open {name}", file=name) as step:
            descriptor = os.open(worker.directory / name, flags, 0o644)
            self._descriptors[worker][descriptor] = step
        return descriptor, step

    def close(self, worker: Worker, name: str, descriptor: int) -> Step:
        """Close a descriptor from ``open``."""
        with worker.operation(f"close {name}", file=name, reports=True) as step:
            del self._descriptors[worker][descriptor]
            os.close(descriptor)
        return step

    def create(self, name: str, data: bytes) -> Step:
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
        """The names of a file's conflict copies (docs/reference/offline.md)."""
        path = Path(name)
        with worker.operation("list the directory"):
            names = [entry.name for entry in worker.directory.iterdir()]
        prefix = f"{path.stem} (conflict"
        return sorted(one for one in names if one.startswith(prefix) and one.endswith(path.suffix))


def commit(changes: list[Change], *, synced: bool) -> None:
    """Record that the changes are committed by now, and perhaps synced."""
    moment_s = now_s()
    for change in changes:
        change.committed_s = min(change.committed_s, moment_s)
        if synced:
            change.synced_s = min(change.synced_s, moment_s)
