"""All mounts increment the same counters: one under flock(2), and one under fcntl(2) locks."""

import errno
import fcntl
import os
import struct
from contextlib import suppress
from functools import partial

from ..checkers.costs import Harm
from ..checkers.locked_counter import EXCLUSIVE, NO_LOST_UPDATE, TOKENS, Increment, check_counter
from ..model import Check, Setting, Verdict
from ..worker import InterruptedByFaultError, Worker
from .base import Workload, after_late_error
from .sharing import SharedFiles, commit

NAME = "counters"
FLOCK = "flock-counter"
FCNTL = "fcntl-counter"
FENCE = "user.tidefs.fence"
DIGITS = 9
CLOSES = 0.2
LINGERS = 0.3
"""The chances that a close follows an increment, and that a holder waits before it writes."""
LINGER_S = 0.02


class Counters(Workload):
    """Descriptors stay open across increments, so only the lock refreshes the cached data."""

    STEPS_PER_S = 5

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._shared = SharedFiles(workers)
        self._increments: dict[str, list[Increment]] = {FLOCK: [], FCNTL: []}

    def prepare(self) -> None:
        """Create the counters."""
        for name in self._increments:
            self._shared.create(name, _encoded(0))

    def step(self, worker: Worker) -> None:
        """Increment one counter."""
        name = worker.rng.choice([*self._increments])
        self._increment(worker, name)
        if worker.rng.random() < CLOSES:
            self._shared.close(worker, name)
        self._shared.probe_if_due(worker)

    def _increment(self, worker: Worker, name: str) -> None:
        handle = self._shared.open(worker, name, os.O_RDWR)
        descriptor = handle.descriptor
        change = self._shared.begin_change(worker, name, handle)
        with worker.operation(f"lock {name}", file=name, reports=True) as step:
            self._lock(name, descriptor, release=False)
        increment = Increment(change, step)
        self._increments[name].append(increment)
        if worker.mount.mode:
            increment.token = _token(worker, name, descriptor)
            step.result = f"token {increment.token}"
        with worker.operation(f"read {name}", file=name) as step:
            data = os.pread(descriptor, 2 * DIGITS, 0)
            value = int(data) if len(data) == DIGITS and data.isdigit() else None
            step.result = repr(data if value is None else value)
        increment.read = step
        increment.value = value
        if worker.rng.random() < LINGERS:
            worker.pause(LINGER_S)
        if value is not None:
            with worker.operation(
                f"write {value + 1} to {name}", file=name, reports=True
            ) as increment.write:
                os.pwrite(descriptor, _encoded(value + 1), 0)
        with worker.operation(f"unlock {name}", file=name, reports=True) as increment.unlock:
            self._lock(name, descriptor, release=True)
        commit([change], synced=True)  # the file is inline, and an unlock commits the writes

    def _lock(self, name: str, descriptor: int, *, release: bool) -> None:
        operation = fcntl.LOCK_UN if release else fcntl.LOCK_EX
        if name == FLOCK:
            fcntl.flock(descriptor, operation)
        elif self.setting.plan.mode:
            fcntl.lockf(descriptor, operation)
        else:
            # The paths may be one mount, on which the threads of a process share their fcntl
            # locks. Open file description locks exclude threads as well (fcntl(2)).
            kind = fcntl.F_UNLCK if release else fcntl.F_WRLCK
            request = struct.pack("hhqqi4x", kind, os.SEEK_SET, 0, 0, 0)
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLKW, request)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Forget the worker's open files, whose close has released their locks."""
        self._shared.abandon(worker)

    def finish(self, worker: Worker) -> None:
        """Close the worker's files."""
        for name in [*self._shared.handles[worker]]:
            self._shared.close(worker, name)

    def check(self) -> list[Check]:
        """Increment once more on every mount, and check the histories."""
        for worker in self.workers:
            for name in self._increments:
                after_late_error(self, worker, partial(self._increment, worker, name))
            self.finish(worker)
        self._shared.probe_connections()
        checked = [
            increment
            for name, increments in self._increments.items()
            for increment in check_counter(name, increments, self._shared.exposure(Harm.LOSS))
        ]
        counts = {EXCLUSIVE: len(checked), NO_LOST_UPDATE: len(checked)}
        if self.setting.plan.mode:
            counts[TOKENS] = sum(increment.token > 0 for increment in checked)
        return [
            Check(NAME, guarantee, Verdict.PASSED, count) for guarantee, count in counts.items()
        ]


def _encoded(value: int) -> bytes:
    return b"%0*d" % (DIGITS, value)


def _token(worker: Worker, name: str, descriptor: int) -> int:
    """The fencing token; 0 if the lock is already lost."""
    with (
        suppress(OSError),
        worker.operation(f"get the token of {name}", [errno.ENODATA], file=name),
    ):
        return int(os.getxattr(descriptor, FENCE))
    return 0
