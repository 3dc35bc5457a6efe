"""All mounts append numbered records with checksums to the same files, with O_APPEND."""

import os
from dataclasses import replace
from itertools import count

from ..checkers.appended import (
    COMPLETE,
    INTACT,
    ORDERED,
    Append,
    AppendChecker,
    ReadContents,
    record,
)
from ..checkers.costs import Harm
from ..checkers.exposure import WHOLE_FILE_MODES
from ..model import Check, Setting, Verdict
from ..worker import InterruptedByFaultError, Worker
from .base import Workload
from .file_calls import write_all
from .sharing import Handle, SharedFiles, commit

NAME = "appends"
FILES = {"log-1": 1.0, "log-2": 0.2}
"""The chance that a close follows an append."""
SYNCS = 0.4
PADDING_MAX_BYTES = 400
"""A file outgrows the inline limit after about 80 records."""


class Appends(Workload):
    """The files are checked at the end of the round, on every mount."""

    STEPS_PER_S = 6

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._shared = SharedFiles(workers)
        self._numbers = count(1)
        self._appends: dict[str, list[tuple[Append, Handle]]] = {name: [] for name in FILES}

    def prepare(self) -> None:
        """Create the files."""
        for name in FILES:
            self._shared.create(name, b"")
        self._shared.probe_connections()

    def step(self, worker: Worker) -> None:
        """Append one record."""
        rng = worker.rng
        name = rng.choice([*FILES])
        number = next(self._numbers)
        handle = self._shared.open(worker, name, os.O_WRONLY | os.O_APPEND)
        data = record(number, rng.randrange(PADDING_MAX_BYTES))
        change = self._shared.begin_change(worker, name, handle)
        with worker.operation(f"append record {number} to {name}", file=name, reports=True) as step:
            self._appends[name].append((Append(number, len(data), step, change), handle))
            write_all(handle.descriptor, data, None)
        self._shared.end_write(worker, name, syncs=rng.random() < SYNCS)
        if rng.random() < FILES[name]:
            self._close(worker, name)
        self._shared.probe_if_due(worker)

    def _close(self, worker: Worker, name: str) -> None:
        handle = self._shared.close(worker, name)
        if worker.mount.mode in WHOLE_FILE_MODES:
            self._shared.sync_directory(worker)
            commit(handle.changes, synced=handle.is_synced)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Forget the worker's open files."""
        self._shared.abandon(worker)

    def finish(self, worker: Worker) -> None:
        """Close the worker's files."""
        for name in [*self._shared.handles[worker]]:
            self._close(worker, name)

    def check(self) -> list[Check]:
        """Check the files and their conflict copies."""
        self._shared.probe_connections()
        exposure = self._shared.exposure(Harm.LOSS)
        records = 0
        for name, written in self._appends.items():
            appends = [replace(append, closed=handle.file.closed) for append, handle in written]
            checker = AppendChecker(appends, self.setting.plan.guarantees, exposure)
            found = []
            for worker in self.workers:
                copies = [
                    _read(worker, copy) for copy in self._shared.conflict_copies(worker, name)
                ]
                found.append(checker.check(_read(worker, name), copies))
            records += min(found)
        return [
            Check(NAME, guarantee, Verdict.PASSED, records)
            for guarantee in (INTACT, COMPLETE, ORDERED)
        ]


def _read(worker: Worker, name: str) -> ReadContents:
    with worker.operation(f"read {name}", file=name) as step:
        data = (worker.directory / name).read_bytes()
        step.result = f"{len(data):,} bytes"
    return ReadContents(name, data, step)
