"""Runs other programs under faults, and the workloads of fio and stress-ng."""

import errno
import re
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from .....fs import local_paths
from ...testbed.process_group import ending, running, with_output
from ...testbed.time_source import now_s
from ..checkers import excused
from ..checkers.costs import Harm
from ..checkers.exposure import AFTERMATH_S, RECOVERY_S
from ..model import (
    COMMAND,
    CannotContinueError,
    Check,
    Fault,
    Setting,
    StressMount,
    Verdict,
    ViolationError,
    WorkloadStep,
)
from ..worker import POLL_S, ConnectedPeriods, InterruptedByFaultError, Worker
from .base import Workload
from .file_calls import remove_tree, sync_directory

SHARED = "shared"
"""The directory that the runs on all mounts may use."""
FINISH_S = 30
"""The time that a running program gets after the end of the load."""
LAST_S = 120
"""The time for a run that has no excuse. A workload counts as stuck after ``rounds.STUCK_S``."""
NO_RUN = (
    f"no run has completed: faults interrupted each one, or it was terminated {FINISH_S} s"
    " after the end of the load; give a longer --duration, or fewer faults and workloads"
)
NO_LAST_RUN = (
    f"a run has failed, and the last run after the repair did not finish in {LAST_S} s: check"
    " whether the program hangs, or give it less work"
)
LAST_RUN = "This was the last run, after all faults had been repaired. "
WRONG_DATA = "No fault excuses wrong data."
NOT_EXECUTABLE = 126
NOT_FOUND = 127
"""The exit codes of the shell (POSIX, Shell Command Language, 2.8.2)."""


class ProgramJob(NamedTuple):
    """One run of a program. ``title``: its name in reports. ``variables``: its additional
    environment."""

    guarantee: str
    title: str
    line: list[str]
    variables: Mapping[str, str] = MappingProxyType({})
    runs_anywhere: bool = False
    """Whether a failure on the local disk too shows that the program is unusable."""
    has_failed: Callable[[int, str], bool] = lambda status, output: status != 0
    is_corruption: Callable[[str], bool] = lambda output: False
    """Whether the output reports a failure that no fault excuses."""
    advice: Callable[[int], str] = lambda status: ""
    """Sentences on the probable cause of a failure, if no run has succeeded."""
    decisive: str = ""
    """See ``Program``."""


class _Run(NamedTuple):
    number: int
    began_s: float
    has_failed: bool


class JobRunner:
    """Runs one job after another on each mount, each in a new directory. Only the jobs count as
    operations. ``job_of`` returns a worker's run with a number, which counts from 0. ``scratch``: a
    local directory. ``retains``: the directory of a worker's latest run survives a crash, and stays
    until another run has begun."""

    def __init__(
        self,
        workers: list[Worker],
        job_of: Callable[[Worker, int], ProgramJob],
        scratch: str,
        *,
        retains: bool = False,
    ) -> None:
        self.retained: dict[Worker, tuple[ProgramJob, Path]] = {}
        self._retains = retains
        self._workers = workers
        self._job_of = job_of
        self._scratch = scratch
        self._numbers = {worker: count() for worker in workers}
        self._leftovers: dict[Worker, list[Path]] = {worker: [] for worker in workers}
        self._passed: dict[Worker, Counter[str]] = {worker: Counter() for worker in workers}
        self._latest: dict[Worker, dict[str, _Run]] = {worker: {} for worker in workers}
        """The latest complete run for each guarantee."""

    def passed(self, guarantee: str) -> int:
        """The number of successful runs in this round."""
        return sum(counts[guarantee] for counts in self._passed.values())

    def prepare(self) -> None:
        """Create a directory for each mount."""
        for worker in self._workers:
            with worker.operation(f"mkdir {worker.mount.name}", counted=False):
                (worker.directory / worker.mount.name).mkdir()
                sync_directory(worker.directory)

    def run_next(self, worker: Worker) -> None:
        """Run the worker's next job."""
        self.remove_leftovers(worker)
        number = next(self._numbers[worker])
        self._run(worker, number, self._new_directory(worker, number))

    def _new_directory(self, worker: Worker, number: int) -> Path:
        directory = worker.directory / worker.mount.name / f"run-{number + 1}"
        self._leftovers[worker].append(directory)
        with worker.operation(f"mkdir {directory.name}", counted=False, reports=self._retains):
            directory.mkdir()
            if self._retains:
                sync_directory(directory.parent)
        return directory

    def check(self, guarantees: Iterable[str]) -> list[Check]:
        """Make the last runs, count the successful runs, and remove the last directories."""
        with ThreadPoolExecutor(len(self._workers)) as pool:
            unknown = {
                guarantee
                for found in pool.map(self._run_last, self._workers)
                for guarantee in found
            }
        name = self._workers[0].directory.name
        return [
            Check(name, guarantee, Verdict.UNKNOWN, self.passed(guarantee), NO_LAST_RUN)
            if guarantee in unknown
            else Check(name, guarantee, Verdict.PASSED, self.passed(guarantee), if_unchecked=NO_RUN)
            for guarantee in guarantees
        ]

    def _run_last(self, worker: Worker) -> list[str]:
        """Repeat each job without excuses, unless its latest run has succeeded after the faults.
        Returns the guarantees whose latest complete run is still a failure."""
        for run in [*self._latest[worker].values()]:
            faults = worker.log.since(run.began_s)
            is_hit = any(
                can_cause_errors(fault, worker.mount, run.began_s, ".") for fault in faults
            )
            if run.has_failed or is_hit or (faults and _was_offline(worker, run.began_s)):
                wait_for_recovery(worker)
                directory = self._new_directory(worker, next(self._numbers[worker]))
                self._run(worker, run.number, directory, is_last=True)
        self.retained.pop(worker, None)
        self.remove_leftovers(worker)
        return [guarantee for guarantee, run in self._latest[worker].items() if run.has_failed]

    def _run(self, worker: Worker, number: int, directory: Path, *, is_last: bool = False) -> None:
        job = self._job_of(worker, number)
        output = ""
        if self._retains:
            self.retained[worker] = job, directory
        try:
            with worker.operation(f"run {job.title}") as step:
                status, output = execute(worker, job, directory, LAST_S if is_last else FINISH_S)
                step.result = _ending(status)
                if job.is_corruption(output):
                    raise violation(job, step, output, WRONG_DATA)
                if status is None:
                    return
                has_failed = job.has_failed(status, output)
                self._latest[worker][job.guarantee] = _Run(number, step.began_s, has_failed)
                if has_failed:
                    if not is_last:
                        _excuse(worker, step, directory, violation(job, step, output, ""))
                    advice = "" if self.passed(job.guarantee) else job.advice(status)
                    failure = violation(job, step, output, LAST_RUN + advice if is_last else advice)
                    if status in (NOT_FOUND, NOT_EXECUTABLE) and not self.passed(job.guarantee):
                        raise CannotContinueError(failure.detail)
                    if job.runs_anywhere:
                        self._check_usable(worker, job)
                    raise failure
        except InterruptedByFaultError as error:
            if job.is_corruption(output):
                raise violation(job, error.step, output, WRONG_DATA) from None
            raise
        if status == 0:
            self._passed[worker][job.guarantee] += 1

    def _check_usable(self, worker: Worker, job: ProgramJob) -> None:
        """CannotContinueError if the job also fails outside the file system under test."""
        with tempfile.TemporaryDirectory(
            dir=self._scratch, ignore_cleanup_errors=True
        ) as directory:
            status, output = execute(worker, job, Path(directory), FINISH_S)
        if status is not None and job.has_failed(status, output):
            sentence = (
                f"{job.title} also fails in the temporary directory ({_ending(status)}): repair its"
                " installation, or choose other workloads with --workload."
            )
            raise CannotContinueError(with_output(sentence, output))

    def remove_leftovers(self, worker: Worker) -> None:
        """Remove the directories of earlier runs. A killed background process can still change
        them; the next call retries."""
        _, retained = self.retained.get(worker, (None, None))
        for directory in [leftover for leftover in self._leftovers[worker] if leftover != retained]:
            races = errno.ENOENT, errno.ENOTEMPTY
            what = f"rm -r {directory.name}"
            with suppress(OSError), worker.operation(what, races, counted=False):
                if local_paths.exists(directory, follow_symlinks=False, if_unknown=False):
                    remove_tree(directory)
                self._leftovers[worker].remove(directory)


def can_cause_errors(
    fault: Fault, mount: StressMount, began_s: float, *directories: str | Path
) -> bool:
    """Whether a correct program on the mount can fail because of the fault, if it began then and
    uses these directories. A power loss can undo unsynced writes."""
    is_affected = mount.name in fault.restarts or any(
        fault.fails_calls(mount.name, directory, began_s) for directory in directories
    )
    return is_affected or fault.fills_disk or fault.loses_power


def _was_offline(worker: Worker, since_s: float) -> bool:
    """Whether a ``coda`` mount can have refused uncached files since then."""
    connection = ConnectedPeriods(worker)
    until_s = now_s()
    connection.probe()
    return not connection.was_connected(since_s, until_s)


def _excuse(worker: Worker, step: WorkloadStep, directory: Path, failure: ViolationError) -> None:
    """InterruptedByFaultError if a fault explains the failure of a run."""
    recent = [
        fault for fault in worker.log.since(step.began_s - AFTERMATH_S) if fault.kind != COMMAND
    ]
    faults = recent + worker.log.since(step.began_s)
    was_offline = bool(faults) and _was_offline(worker, step.began_s)

    def explains(fault: Fault) -> bool:
        own = directory.relative_to(worker.directory)
        return was_offline or can_cause_errors(fault, worker.mount, step.began_s, own, SHARED)

    if causes := [*filter(explains, faults)]:
        worker.presume(causes, explains, failure)
        scope = step.scope(directory.relative_to(worker.directory))
        worker.ledger.use(excused.FAILED_PROGRAM, scope, {failure.guarantee: failure.detail})
        raise InterruptedByFaultError(step, restarted=False)


def wait_for_recovery(worker: Worker) -> None:
    """Wait until all faults have been repaired, and can no longer make a call fail."""
    while any(
        fault.ended_s is None
        or fault.fills_disk
        or fault.harms(worker.mount.name, Harm.CONFLICT, ".")
        for fault in worker.log.since(now_s() - RECOVERY_S)
    ):
        threading.Event().wait(POLL_S)
    worker.wait_until_mounted()


def execute(
    worker: Worker, job: ProgramJob, directory: Path, finish_s: float
) -> tuple[int | None, str]:
    """Return the exit code and the output. The code is None if the program had to be terminated,
    because it ran for ``finish_s`` after the end of the load."""
    with running(job.line, directory, job.variables, job.decisive) as program:
        while (status := program.wait(POLL_S)) is None:
            if worker.stopping.is_set():
                status = program.wait(finish_s)
                break
    return status, program.output.decode(errors="replace")


def _ending(status: int | None) -> str:
    return "terminated at the end of the round" if status is None else ending(status)


def violation(job: ProgramJob, step: WorkloadStep, output: str, advice: str) -> ViolationError:
    """The error for a failed run."""
    sentences = f"{job.title} failed on {step.mount} ({step.result}). {advice}".rstrip()
    return ViolationError(job.guarantee, with_output(sentences, output), [step])


class Fio(Workload):
    """Random reads and writes. fio syncs the file, and then verifies each written block."""

    STEPS_PER_S = 1 / 8
    VERIFIES = "fio reads back what it has written"
    _MISMATCH = re.compile(r"verify: bad|verify failed|bad magic header")

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._runner = JobRunner(workers, self.job, setting.scratch)

    def prepare(self) -> None:
        self._runner.prepare()

    def step(self, worker: Worker) -> None:
        self._runner.run_next(worker)

    def finish(self, worker: Worker) -> None:
        self._runner.remove_leftovers(worker)

    def check(self) -> list[Check]:
        return self._runner.check([self.VERIFIES])

    def job(self, worker: Worker, number: int) -> ProgramJob:
        """See ``JobRunner``."""
        line = [
            "fio",
            "--name=verify",
            "--filename=data",
            "--size=512k",
            "--rate_iops=20",
            "--rw=randrw",
            "--bsrange=4k-64k",
            "--ioengine=psync",
            "--fallocate=none",
            "--end_fsync=1",
            "--verify=crc32c",
            "--verify_fatal=1",
            "--verify_state_save=0",
            "--thread",  # a job's process would leave the process group
            "--clocksource=clock_gettime",
            "--eta=never",
            "--output=/dev/null",
            f"--randseed={worker.rng.randrange(1 << 31)}",
        ]
        return ProgramJob(
            self.VERIFIES, "fio", line, runs_anywhere=True, is_corruption=self._is_corruption
        )

    def _is_corruption(self, output: str) -> bool:
        return self._MISMATCH.search(output) is not None and "fsync failed" not in output


class StressNg(Workload):
    """The file system stressors of stress-ng, one at a time, on another mount in each round."""

    STEPS_PER_S = 1 / 6
    SUCCEEDS = "the stressors of stress-ng find no error"
    SKIPPED = 3, 4
    """The exit codes for a lack of resources and for a missing feature (stress-ng(1))."""
    STRESSORS = (
        "dir --dir-ops 32 --dir-dirs 64",
        "dentry --dentry-ops 32 --dentries 32",
        "rename --rename-ops 32",
        "chmod --chmod-ops 1",
        "utime --utime-ops 2",
        "fallocate --fallocate-ops 1 --fallocate-bytes 1m",
        "xattr --xattr-ops 1",
        "hdd --hdd-ops 32 --hdd-bytes 1m --hdd-write-size 16k",
    )
    """``link`` and ``symlink`` are left out: one of their operations creates thousands of names."""

    @classmethod
    def mounts(cls, setting: Setting) -> list[StressMount]:
        return [setting.mounts[(setting.number - 1) % len(setting.mounts)]]

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._runner = JobRunner(workers, self.job, setting.scratch)

    def prepare(self) -> None:
        self._runner.prepare()

    def step(self, worker: Worker) -> None:
        self._runner.run_next(worker)

    def finish(self, worker: Worker) -> None:
        self._runner.remove_leftovers(worker)

    def check(self) -> list[Check]:
        return self._runner.check([self.SUCCEEDS])

    def job(self, worker: Worker, number: int) -> ProgramJob:
        """See ``JobRunner``."""
        turn = self.setting.plan.seed + self.setting.number + number
        name, *options = self.STRESSORS[turn % len(self.STRESSORS)].split()
        line = [
            "stress-ng",
            f"--{name}",
            "1",
            *options,
            "--verify",
            "--timeout",
            "1s",
            "--temp-path",
            ".",
        ]
        return ProgramJob(
            self.SUCCEEDS,
            f"stress-ng --{name}",
            line,
            runs_anywhere=True,
            has_failed=self._has_failed,
        )

    def _has_failed(self, status: int, output: str) -> bool:
        return status not in (0, *self.SKIPPED) or "stress-ng: fail:" in output
