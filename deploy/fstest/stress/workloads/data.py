"""The workload ``data``: random operations on file contents, compared with a model, as in fsx.

One worker at a time uses a file, so the model predicts every read. Any mount can take a file over:
at any time if the mode shows writes at once, and otherwise after close(2). If a fault can have lost
unsynced changes, the file is read against all its unsynced versions, and then rewritten.
"""

import os
from collections.abc import Callable
from contextlib import suppress

from .....fs.limits import CHECKSUM_BLOCK_BYTES, CHUNK_BYTES
from ..model import Check, Setting, Verdict
from ..worker import InterruptedByFaultError, Worker
from .base import WITHHELD, Workload, has_whole_files, may_go_offline, shows_writes_at_once
from .data_access import OPERATIONS, READS, SIZE_MAX_BYTES, FileAccess, FileModel
from .file_calls import opened

FILES_PER_MOUNT = 3
VISIT_SHARE = 0.15
"""The share of steps that use a file that another mount has written last."""
UNSYNCED_CHANGES_MAX = 24


class Data(Workload):
    """See the module."""

    STEPS_PER_S = 25

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        plan = setting.plan
        self._shares = len(workers) > 1 and not may_go_offline(plan)
        if len(workers) > 1 and not self._shares:
            self.omitted["shared files of data"] = WITHHELD
        homes = [worker.mount.name for worker in workers] * FILES_PER_MOUNT
        self._files = [FileModel(f"file-{at}", home) for at, home in enumerate(homes, 1)]
        if not has_whole_files(plan):  # each open on another mount would fetch the whole file
            self._files.append(FileModel("sparse", homes[0], CHUNK_BYTES - CHECKSUM_BLOCK_BYTES))
        self._accesses = {
            worker: [FileAccess(worker, file, setting) for file in self._files]
            for worker in workers
        }

    def prepare(self) -> None:
        worker = self.workers[0]
        for file in self._files:
            with (
                worker.operation(f"create {file.name}"),
                opened(worker.directory / file.name, os.O_CREAT | os.O_WRONLY) as descriptor,
            ):
                if file.base:
                    os.truncate(descriptor, file.base)
                os.fsync(descriptor)

    def step(self, worker: Worker) -> None:
        mount = worker.mount.name
        visits = self._shares and worker.rng.random() < VISIT_SHARE
        choices = [
            access
            for access in self._accesses[worker]
            if visits or mount in (access.file.writer, access.file.holder)
        ]
        access = worker.rng.choice(choices or self._accesses[worker])
        if access.file.lock.acquire(blocking=False):
            try:
                if access.file.holder in ("", mount):
                    _attempt(access, lambda: self._use(worker, access))
            finally:
                access.file.lock.release()

    def _use(self, worker: Worker, access: FileAccess) -> None:
        file = access.file
        mount = worker.mount.name
        is_handover = file.writer != mount and not file.holder
        if is_handover and not shows_writes_at_once(self.setting.plan):
            access.verify()
        file.note_faults(worker.log)
        if file.in_doubt:
            access.close()
            access.verify()
            if file.writer == mount:
                access.check_gap()
                access.rewrite()
            access.close()
        elif len(file.contents) > SIZE_MAX_BYTES:
            access.truncate()
        elif file.unsynced_changes > UNSYNCED_CHANGES_MAX:
            access.rewrite()
        else:
            worker.rng.choices([*OPERATIONS], [*OPERATIONS.values()])[0](access)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        if error.restarted:
            for access in self._accesses[worker]:
                access.abandon()

    def finish(self, worker: Worker) -> None:
        for access in self._accesses[worker]:
            with access.file.lock, suppress(InterruptedByFaultError):
                _attempt(access, access.close)

    def check(self) -> list[Check]:
        accesses = [access for worker in self.workers for access in self._accesses[worker]]
        for access in accesses:
            access.verify()
            with suppress(InterruptedByFaultError):  # the late report of a lost change
                _attempt(access, access.close)
        first = self.workers[0]
        for file in self._files:
            # All mounts agree with the model, so they need not read the long hole.
            if file.base and not file.in_doubt:
                with first.operation(f"truncate {file.name} to 0 bytes", file=file.name):
                    os.truncate(first.directory / file.name, 0)
        return [Check("data", READS, Verdict.PASSED, sum(access.reads for access in accesses))]


def _attempt(access: FileAccess, action: Callable[[], None]) -> None:
    """Call ``action``. An error can report that any buffered change of the file was lost."""
    try:
        action()
    except InterruptedByFaultError as error:
        access.file.in_doubt |= not error.restarted
        access.abandon()
        raise
