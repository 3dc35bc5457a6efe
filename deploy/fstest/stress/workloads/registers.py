"""All mounts read and overwrite the same files, names and attributes, with unique values.

The calls are the same in every mode. ``checkers/shared_register.py`` has the guarantees.
"""

import errno
import os
from collections import Counter
from collections.abc import Collection
from dataclasses import replace
from functools import partial
from itertools import count, groupby

from .....fs.limits import INLINE_MAX_BYTES
from ...testbed.time_source import now_s
from ..checkers.exposure import WHOLE_FILE_MODES, ExposedChange
from ..checkers.shared_register import (
    UNCHANGING,
    UNTORN,
    ReadCall,
    Register,
    RegisterChecker,
    WriteCall,
    guarantee_of,
)
from ..model import Check, Setting, Verdict
from ..worker import InterruptedByFaultError, Worker
from .base import Workload
from .sharing import Handle, SharedFiles, commit

NAME = "registers"
WORD_BYTES = 8
SMALL_BYTES = 512
LARGE_BYTES = INLINE_MAX_BYTES + 4096
FILES = {
    "small-1": (SMALL_BYTES, 1.0),
    "small-2": (SMALL_BYTES, 0.2),
    "large-1": (LARGE_BYTES, 1.0),
    "large-2": (LARGE_BYTES, 0.2),
}
"""The size of each file that is overwritten in place, and the chance that a close follows a
call."""
RENAMED = "file-1"
SYMLINK = "link-1"
XATTR = "xattr-1"
ATTRIBUTE = "user.value"
WRITABLE = 0.7
WRITES = 0.5
SYNCS = 0.4
"""The chances that an open is for writing, that a call is a write, and that fsync follows it."""
GARBAGE = -1
"""The value of data that no write has produced."""
FIRST_REVIEW_S = 2.0
UNSUPPORTED = (errno.EOPNOTSUPP, errno.EPERM)


def encoded(value: int, size: int) -> bytes:
    """The data that represents a value."""
    return b"%07d\n" % value * (size // WORD_BYTES)


def decoded(data: bytes, size: int) -> tuple[int, ...]:
    """The values in the data, without repetitions."""
    if len(data) != size:
        return (GARBAGE,)
    uniform = data == data[:WORD_BYTES] * (size // WORD_BYTES)
    words = (data[at : at + WORD_BYTES] for at in range(0, 1 if uniform else size, WORD_BYTES))
    values = (
        int(word) if word[:-1].isdigit() and word[-1:] == b"\n" else GARBAGE for word in words
    )
    return tuple(value for value, _ in groupby(values))


def _described(values: tuple[int, ...], data: bytes) -> str:
    if GARBAGE in values:
        return f"{len(data)} bytes that begin with {data[:16]!r}"
    return str(values[0]) if len(values) == 1 else f"parts of {', '.join(map(str, values[:4]))}"


class Registers(Workload):
    """Each worker has at most one descriptor for a file."""

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._shared = SharedFiles(workers)
        self._values = count(1)
        self._registers = {
            name: Register(name, is_data=True, in_chunks=size > INLINE_MAX_BYTES)
            for name, (size, _) in FILES.items()
        } | {name: Register(name) for name in (RENAMED, SYMLINK, XATTR)}
        self._unsynced_names: dict[Worker, list[ExposedChange]] = {worker: [] for worker in workers}
        self._began_s: float | None = None
        self._review_after_s = FIRST_REVIEW_S

    def prepare(self) -> None:
        """Give each register its first value."""
        first = self.workers[0]
        for name, (size, _) in FILES.items():
            value = next(self._values)
            change = self._shared.begin_change(first, name)
            step = self._shared.create(name, encoded(value, size))
            step.what += f" with {value}"
            commit([change], synced=True)
            self._registers[name].writes.append(WriteCall(value, step, change))
        self._shared.create(XATTR, b"")
        for name in (RENAMED, SYMLINK, XATTR):
            try:
                self._write_name(first, name, UNSUPPORTED if self.setting.plan.paths else ())
            except OSError as error:
                self.omitted[f"the register {name}"] = os.strerror(error.errno or 0)
                del self._registers[name]
        self._sync_names(first)
        self._shared.probe_connections()

    def step(self, worker: Worker) -> None:
        """Read or write one register."""
        name = worker.rng.choice([*self._registers])
        if name in FILES:
            self._use_file(worker, name)
        elif worker.rng.random() < WRITES * WRITABLE:
            self._write_name(worker, name)
            if worker.rng.random() < SYNCS:
                self._sync_names(worker)
        else:
            self._read_name(worker, name)
        if worker is self.workers[0]:
            self._review_if_due()
        self._shared.probe_if_due(worker)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Forget the worker's open files."""
        self._shared.abandon(worker)
        self._unsynced_names[worker].clear()

    def finish(self, worker: Worker) -> None:
        """Close the worker's files."""
        for name in [*self._shared.handles[worker]]:
            self._close(worker, name)
        self._sync_names(worker)

    # --- files that are overwritten in place -----------------------------------------------------

    def _use_file(self, worker: Worker, name: str) -> None:
        rng = worker.rng
        handle = self._shared.handles[worker].get(name)
        if handle is None:
            flags = os.O_RDWR if rng.random() < WRITABLE else os.O_RDONLY
            handle = self._shared.open(worker, name, flags)
        if handle.file.writable and rng.random() < WRITES:
            self._write(worker, name, handle)
        else:
            self._read(worker, name, handle)
        if rng.random() < FILES[name][1]:
            self._close(worker, name)

    def _read(self, worker: Worker, name: str, handle: Handle) -> None:
        size = FILES[name][0]
        file = handle.file
        with worker.operation(f"read {name}", file=name) as step:
            data = os.pread(handle.descriptor, size + 1, 0)
            values = decoded(data, size)
            step.result = _described(values, data)
        file.latest = ReadCall(values, step, worker.mount, file, file.latest)
        self._registers[name].reads.append(file.latest)

    def _write(self, worker: Worker, name: str, handle: Handle) -> None:
        value = next(self._values)
        file = handle.file
        change = self._shared.begin_change(worker, name, handle)
        with worker.operation(f"write {value} to {name}", file=name, reports=True) as step:
            file.latest = WriteCall(value, step, change, file)
            self._registers[name].writes.append(file.latest)
            os.pwrite(handle.descriptor, encoded(value, FILES[name][0]), 0)
        # A given mount may have the option fsync=local, with which fsync(2) publishes nothing.
        may_sync = not (self.setting.plan.paths and worker.mount.mode in WHOLE_FILE_MODES)
        self._shared.end_write(worker, name, syncs=worker.rng.random() < SYNCS and may_sync)

    def _close(self, worker: Worker, name: str) -> None:
        handle = self._shared.close(worker, name)
        if worker.mount.mode in WHOLE_FILE_MODES:
            self._unsynced_names[worker] += handle.changes
            if handle.is_synced:
                self._sync_names(worker)

    # --- names and attributes --------------------------------------------------------------------

    def _write_name(self, worker: Worker, name: str, expected: Collection[int] = ()) -> None:
        value = next(self._values)
        change = self._shared.begin_change(worker, name)
        path = worker.directory / name
        new = worker.directory / f"new-{value}"
        data = encoded(value, WORD_BYTES)
        if name != XATTR:
            with worker.operation(f"create {new.name}", expected):
                if name == SYMLINK:
                    new.symlink_to(str(value))
                else:
                    new.write_bytes(data)
        what = f"write {value} to {name}" + " by a rename" * (name != XATTR)
        with worker.operation(what, expected, file=name) as step:
            self._registers[name].writes.append(WriteCall(value, step, change))
            if name == XATTR:
                os.setxattr(path, ATTRIBUTE, data)
            else:
                new.rename(path)
        if name == XATTR or worker.mount.mode in ("nfs", "uncached"):
            commit([change], synced=True)
        else:
            self._unsynced_names[worker].append(change)

    def _read_name(self, worker: Worker, name: str) -> None:
        path = worker.directory / name
        try:
            with worker.operation(
                f"read {name}",
                [] if name == XATTR or worker.mount.mode else [errno.ESTALE],
                file=name,
            ) as step:
                if name == SYMLINK:
                    data = os.fsencode(path.readlink()).zfill(WORD_BYTES - 1) + b"\n"
                else:
                    data = os.getxattr(path, ATTRIBUTE) if name == XATTR else path.read_bytes()
                values = decoded(data, WORD_BYTES)
                step.result = _described(values, data)
        except OSError:
            self._registers[name].stale_reads.append(ReadCall((), step, worker.mount))
        else:
            self._registers[name].reads.append(ReadCall(values, step, worker.mount))

    def _sync_names(self, worker: Worker) -> None:
        self._shared.sync_directory(worker)
        commit(self._unsynced_names[worker], synced=True)
        self._unsynced_names[worker].clear()

    # --- checking --------------------------------------------------------------------------------

    def _review_if_due(self) -> None:
        """Check the history so far at growing intervals, so that a violation ends the round
        early."""
        self._began_s = self._began_s or now_s()
        if now_s() - self._began_s >= self._review_after_s:
            self._review_after_s *= 2
            self._checks(is_final=False)

    def check(self) -> list[Check]:
        """Read every register on every mount, and check the histories."""
        for worker in self.workers:
            for name in self._registers:
                if name in FILES:
                    self._read(worker, name, self._shared.open(worker, name, os.O_RDONLY))
                    self._close(worker, name)
                else:
                    self._read_name(worker, name)
        self._shared.probe_connections()
        return self._checks(is_final=True)

    def _apply(self, register: Register, checker: RegisterChecker) -> dict[str, int | None]:
        """The number of checked reads for each guarantee; None if the search has given up."""
        plan = self.setting.plan
        counts = dict[str, int | None]()
        has_whole_files = plan.guarantees in WHOLE_FILE_MODES
        if register.is_data and has_whole_files:
            counts[UNCHANGING] = checker.check_open_files()
        # ext4 and tmpfs do not lock a file for a read, so a read can overlap a write.
        if register.is_data and (has_whole_files or not (plan.paths or plan.guarantees == "nfs")):
            counts[UNTORN] = checker.check_atomicity()
        return counts | {guarantee_of(register, plan.guarantees): checker.check_order()}

    def _checks(self, *, is_final: bool) -> list[Check]:
        plan = self.setting.plan
        counts = Counter[str]()
        undecided = {}
        for growing in self._registers.values():
            # In this order, the copy has the write of each read, and the log has each fault.
            reads = [*growing.reads]
            register = replace(growing, reads=reads, writes=[*growing.writes])
            checker = RegisterChecker(register, plan.guarantees, self._shared.exposure())
            for guarantee, checked in self._apply(register, checker).items():
                counts[guarantee] += checked or 0
                if checked is None:
                    undecided[guarantee] = f"too many calls on {register.name} overlap"
            if is_final:
                checker.check_stale_reads()
                checker.count_excuses(partial(self._apply, register))
        return [
            Check(NAME, guarantee, Verdict.UNKNOWN, number, undecided[guarantee])
            if guarantee in undecided
            else Check(NAME, guarantee, Verdict.PASSED, number)
            for guarantee, number in counts.items()
        ]
