"""The workload ``durability``: nothing that was synced is lost, and no read invents data.

A worker gives each of its files a few versions, syncs each version, and then never changes the file
again. One other mount reads the file a few seconds later, and another one at the end. Neither has
the file in its cache, so both read from the servers.
"""

import errno
import os
import random
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from .....fs.limits import INLINE_MAX_BYTES
from ...testbed.time_source import now_s
from ..checkers import excused
from ..model import Check, Setting, Verdict, ViolationError, WorkloadStep
from ..worker import ConnectedPeriods, InterruptedByFaultError, Worker
from .base import Workload, has_whole_files, may_go_offline, may_withhold, once_caches_expire
from .file_calls import opened, read_all, sync_directory, write_all
from .versions import contradiction, first_foreign_byte, overwritten

SURVIVES = "synced data survives"
GENUINE = "a read returns only data that was written"
SIZES = (
    *[(1, INLINE_MAX_BYTES)] * 4,
    (INLINE_MAX_BYTES, INLINE_MAX_BYTES + 1),
    *[(INLINE_MAX_BYTES + 1, 50_000)] * 10,
    *[(50_000, 250_000)] * 2,
)
SMALL_BYTES = 2_000
FILES_PER_DIRECTORY = 12
"""Few, so that readers rarely recall the write lease on the directory that a worker is filling."""
OPEN_TO_CHANGE = 2
VERSIONS_MAX = 3
CHANGED_SHARE = 0.3
READ_AFTER_S = 3.0


@dataclass
class SyncedFile:
    """One file. ``synced``: the index of the last acknowledged version; the first version stands
    for the missing file. ``is_atomic``: the last change was a rename. ``readers``: the mounts that
    have the file in their cache."""

    name: str
    writer: str
    began_s: float
    versions: list[bytes] = field(default_factory=lambda: [b""])
    synced: int = 0
    is_atomic: bool = False
    due_s: float = 0.0
    readers: set[str] = field(default_factory=set)
    steps: list[WorkloadStep] = field(default_factory=list)

    def judge(self, found: bytes | None, oldest: int) -> None:
        """Raise ViolationError unless the read of ``steps[-1]`` may return ``found``, which is None
        for a missing file. ``oldest``: the index of the oldest version that is allowed."""
        allowed = self.versions[oldest:]
        step = self.steps[-1]
        if found is None:
            wrong = "no such file" if oldest else ""
        elif self.is_atomic and oldest and found not in allowed:
            wrong = contradiction(allowed[-1:], found, 0, self.length)
        else:
            wrong = contradiction(allowed, found, 0, self.length)
        if not wrong:
            return
        step.result = wrong
        if found in self.versions[1:]:
            step.result = f"version {self.versions.index(found)}"
        is_foreign = found is not None and first_foreign_byte(self.versions, found) is not None
        synced = f"version {self.synced} was synced" if self.synced else "no version was synced"
        detail = f"{synced}, and {step.what} on {step.mount} returned {step.result}"
        raise ViolationError(GENUINE if is_foreign else SURVIVES, detail, self.steps, [self.name])

    @property
    def directory(self) -> str:
        """The directory that holds the file."""
        return self.name.partition("/")[0]

    @property
    def length(self) -> int:
        """A length that exceeds every version."""
        return max(map(len, self.versions)) + 1


Change = Callable[[Worker, SyncedFile, bytes], None]


@dataclass
class _WorkerState:
    """The state of one worker. ``directory``: where it creates files; empty if it needs a new one.
    ``unread``: the files of another mount that it is to read."""

    directory: str = ""
    created: int = 0
    changeable: list[SyncedFile] = field(default_factory=list)
    unread: deque[SyncedFile] = field(default_factory=deque)
    reads: int = 0


class Durability(Workload):
    """See the module."""

    STEPS_PER_S = 3

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._states = {worker: _WorkerState() for worker in workers}
        self._records: list[SyncedFile] = []
        self._old_reads: list[tuple[SyncedFile, WorkloadStep, ViolationError]] = []
        self._connections = {worker.mount.name: ConnectedPeriods(worker) for worker in workers}

    def step(self, worker: Worker) -> None:
        state = self._states[worker]
        rng = worker.rng
        self._connections[worker.mount.name].probe_if_due()
        while state.unread and state.unread[0].due_s <= now_s() and not worker.stopping.is_set():
            self._read_early(worker, state.unread.popleft())
        if len(state.changeable) < OPEN_TO_CHANGE:
            record = self._new_record(worker)
            change = self._create
        else:
            record = state.changeable.pop(0)
            change = rng.choice((self._overwrite, self._append, self._replace))
        self._write(worker, record, change, rng.randint(*rng.choice(SIZES)))
        # A mount can buffer a small new file entirely, so one is the last write before each pause.
        self._write(worker, self._new_record(worker), self._create, rng.randint(1, SMALL_BYTES))

    def _write(self, worker: Worker, record: SyncedFile, change: Change, size: int) -> None:
        source = random.Random(f"{self.setting.plan.seed} {record.name} {len(record.versions)}")
        with self._reporting_loss(record):
            change(worker, record, source.randbytes(size))
        if record.synced < VERSIONS_MAX and worker.rng.random() < CHANGED_SHARE:
            self._states[worker].changeable.append(record)
        else:
            self._hand_to_reader(worker, record)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        state = self._states[worker]
        state.directory = ""
        while state.changeable:  # a further version could hide a loss
            self._hand_to_reader(worker, state.changeable.pop())

    @contextmanager
    def _reporting_loss(self, record: SyncedFile) -> Iterator[None]:
        """Report an unexcused error as a loss if it denies access to something that was synced."""
        was_synced = bool(record.synced)
        try:
            yield
        except ViolationError as error:
            number = error.steps[-1].error
            if number == errno.EIO and was_synced:
                detail = f"version {record.synced} was synced, and {error.detail}"
                raise ViolationError(SURVIVES, detail, record.steps, [record.name]) from None
            if number == errno.ENOENT and self._has_synced_in(record.directory):
                detail = f"a name is missing after fsync: {error.detail}"
                raise ViolationError(SURVIVES, detail, error.steps, [record.name]) from None
            raise

    def _has_synced_in(self, directory: str) -> bool:
        return any(record.synced and record.directory == directory for record in self._records)

    def _new_record(self, worker: Worker) -> SyncedFile:
        state = self._states[worker]
        mount = worker.mount.name
        state.created += 1
        if not state.directory or state.created % FILES_PER_DIRECTORY == 0:
            state.directory = f"{mount}.{state.created}"
            with worker.operation(f"mkdir {state.directory}"):
                (worker.directory / state.directory).mkdir()
        record = SyncedFile(
            f"{state.directory}/file-{state.created}", mount, now_s(), readers={mount}
        )
        self._records.append(record)
        return record

    def _hand_to_reader(self, worker: Worker, record: SyncedFile) -> None:
        others = [other for other in self.workers if other is not worker]
        if len(others) > 1 or (others and worker.rng.random() < 0.5):
            record.due_s = now_s() + READ_AFTER_S
            self._states[worker.rng.choice(others)].unread.append(record)

    def _create(self, worker: Worker, record: SyncedFile, data: bytes) -> None:
        record.versions.append(data)
        self._store(worker, record, f"create {record.name} with", os.O_CREAT | os.O_EXCL, data, 0)

    def _overwrite(self, worker: Worker, record: SyncedFile, data: bytes) -> None:
        old = record.versions[-1]
        offset = worker.rng.randrange(len(old))
        data = data[: len(old) - offset]
        record.versions.append(overwritten(old, offset, data))
        self._store(worker, record, f"overwrite {record.name} at {offset} with", 0, data, offset)

    def _append(self, worker: Worker, record: SyncedFile, data: bytes) -> None:
        record.versions.append(record.versions[-1] + data)
        self._store(worker, record, f"append to {record.name}", os.O_APPEND, data, None)

    def _store(
        self,
        worker: Worker,
        record: SyncedFile,
        verb: str,
        flags: int,
        data: bytes,
        offset: int | None,
    ) -> None:
        record.is_atomic = False
        with worker.operation(
            f"{verb} {len(data)} bytes, fsync, close", file=record.name, syncs_since_s=now_s()
        ) as step:
            record.steps.append(step)
            with opened(worker.directory / record.name, os.O_WRONLY | flags) as descriptor:
                write_all(descriptor, data, offset)
                os.fsync(descriptor)
                _acknowledge(record, step)

    def _replace(self, worker: Worker, record: SyncedFile, data: bytes) -> None:
        path = worker.directory / record.name
        temporary = path.with_suffix(".new")
        record.versions.append(data)
        record.is_atomic = True
        what = (
            f"write {len(data)} bytes, fsync, close, rename to {record.name}, fsync the directory"
        )
        with worker.operation(what, file=record.directory, syncs_since_s=now_s()) as step:
            record.steps.append(step)
            with opened(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as descriptor:
                write_all(descriptor, data, 0)
                os.fsync(descriptor)
            temporary.rename(path)
            sync_directory(path.parent)
            _acknowledge(record, step)

    def _read_early(self, worker: Worker, record: SyncedFile) -> None:
        """Read during the load, when the name or a local copy may not have reached this mount."""
        plan = self.setting.plan
        found = self._read(worker, record)
        if found is None and plan.guarantees == "nfs":
            return
        try:
            record.judge(found, record.synced)
        except ViolationError as error:
            step = record.steps[-1]
            if has_whole_files(plan) and may_withhold(
                worker.log, record.name, record.writer, record.began_s
            ):
                worker.ledger.use(excused.LOST_CHANGE, step.scope(record.name))
            elif may_go_offline(plan):
                self._old_reads.append((record, step, error))
            else:
                raise
            record.judge(found, 0)

    def _check_old_reads(self) -> None:
        """A read in ``coda`` may miss a version only if the writer or the reader was offline."""
        for connection in self._connections.values():
            connection.probe()
        for record, step, error in self._old_reads:
            scope = step.scope(record.name)
            connections = self._connections[record.writer], self._connections[step.mount]
            if all(
                connection.was_connected(record.began_s, scope.ended_s)
                for connection in connections
            ):
                raise error
            self.workers[0].ledger.use(excused.OFFLINE, scope)

    def _read(self, worker: Worker, record: SyncedFile) -> bytes | None:
        record.readers.add(worker.mount.name)
        found = None
        with (
            self._reporting_loss(record),
            suppress(FileNotFoundError),
            worker.operation(f"read {record.name}", [errno.ENOENT], file=record.name) as step,
        ):
            record.steps.append(step)
            with opened(worker.directory / record.name, os.O_RDONLY) as descriptor:
                found = read_all(descriptor, record.length, 0)
            step.result = f"{len(found)} bytes"
        self._states[worker].reads += 1
        return found

    def check(self) -> list[Check]:
        self._check_old_reads()
        for number, record in enumerate(self._records):
            cold = [worker for worker in self.workers if worker.mount.name not in record.readers]
            others = [worker for worker in self.workers if worker.mount.name != record.writer]
            choices = cold or others or self.workers
            self._read_at_end(choices[number % len(choices)], record)
        synced = sum(record.synced for record in self._records)
        reads = sum(state.reads for state in self._states.values())
        return [
            Check("durability", SURVIVES, Verdict.PASSED, synced),
            Check("durability", GENUINE, Verdict.PASSED, reads),
        ]

    def _read_at_end(self, worker: Worker, record: SyncedFile) -> None:
        found = self._read(worker, record)
        if found is None and record.synced:
            once_caches_expire(self.setting.plan, partial(self._read_again, worker, record))
        else:
            record.judge(found, record.synced)
        if record.synced < len(record.versions) - 1:
            step = record.steps[record.synced]
            if (found or b"") not in record.versions[record.synced :]:
                worker.ledger.use(excused.LOST_CHANGE, step.scope(record.name))

    def _read_again(self, worker: Worker, record: SyncedFile) -> None:
        record.steps.pop()
        record.judge(self._read(worker, record), record.synced)


def _acknowledge(record: SyncedFile, step: WorkloadStep) -> None:
    record.synced = len(record.versions) - 1
    step.result = f"version {record.synced}"
