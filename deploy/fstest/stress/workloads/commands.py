"""The workload ``run``: the user's commands."""

import os
import re
import threading

from .....fs import local_paths
from ...testbed.process_group import ending, with_output
from ...testbed.time_source import now_s
from ..checkers.exposure import AFTERMATH_S
from ..model import CannotContinueError, Check, Setting, Verdict
from ..worker import POLL_S, Worker
from .base import Workload
from .catalogue import RUN
from .programs import (
    LAST_S,
    NOT_EXECUTABLE,
    NOT_FOUND,
    SHARED,
    JobRunner,
    ProgramJob,
    execute,
    violation,
    wait_for_recovery,
)

FSX_MISMATCH = (
    r"(READ BAD DATA: offset = |non-zero data past EOF \("
    r"|Size error: (?!.*0xf{16})expected )0x[0-9a-f].*\n"
)
"""How fsx reports wrong data, before thousands of lines of its log (xfstests, ltp/fsx.c). A size of
-1 means that a call has failed."""
NO_CHECK = (
    "no check followed a fault, because faults begin only after the first run has ended: give a"
    " longer --duration, or a shorter program"
)
ORIGIN = "TIDEFS_STRESS_ORIGIN"


class UserCheck:
    """The command of ``--check`` on one mount. It follows the first run, and each run that a fault
    has hit. No fault begins while a check is due, so a check needs no excuse."""

    def __init__(self, worker: Worker, setting: Setting, runner: JobRunner) -> None:
        self.guarantee = f"the check {_exits_with_0(setting.plan.check)}"
        self.passed = 0
        """With faults, only the checks after a repair count."""
        self._worker = worker
        self._plan = setting.plan
        self._runner = runner
        self._began_s = self._first_run_s = 0.0
        self._checked = -1, 0.0
        """The number of faults before the latest check, and when the next fault may begin."""

    def faults_max(self) -> int:
        """See ``Workload.faults_max``."""
        faults, due_s = self._checked
        return max(0, faults + 1 if now_s() >= due_s else faults)

    def run_if_due(self) -> None:
        """Called before each run, and after the load."""
        worker = self._worker
        if worker not in self._runner.retained:
            self._began_s = now_s()
            return
        if self._plan.faults and len(worker.log.injected()) == self._checked[0]:
            return
        self._first_run_s = self._first_run_s or now_s() - self._began_s
        self._wait_for_repair()
        faults = len(worker.log.injected())
        self._run(is_after_fault=faults > 0)
        if faults > 0 or not self._plan.faults:
            self.passed += 1
        # Without this delay, faults would hit only the first seconds of the next run.
        self._checked = faults, now_s() + worker.rng.uniform(0, self._first_run_s)

    def _wait_for_repair(self) -> None:
        """A ``coda`` mount can stay offline for a while."""
        log = self._worker.log
        is_coda = self._worker.mount.mode == "coda"
        while any(fault.ended_s is None for fault in log.injected()) or (
            is_coda and log.since(now_s() - AFTERMATH_S)
        ):
            threading.Event().wait(POLL_S)
        wait_for_recovery(self._worker)

    def _run(self, *, is_after_fault: bool) -> None:
        run, directory = self._runner.retained[self._worker]
        line = ["sh", "-c", anchored(self._plan.check, self._plan.origin)]
        job = ProgramJob(self.guarantee, f"`{self._plan.check}`", line, run.variables)
        with self._worker.operation(f"check {directory.name}", counted=False) as step:
            status, output = execute(self._worker, job, directory, LAST_S)
        if status is None:
            sentence = f"The check {job.title} did not finish within {LAST_S} s after the load."
            raise CannotContinueError(with_output(sentence, output))
        step.result = ending(status)
        if status == 0:
            return
        if is_after_fault:
            advice = f"It ran after the {self._worker.log.injected()[-1].description}."
        elif status in (NOT_FOUND, NOT_EXECUTABLE):
            raise CannotContinueError(violation(job, step, output, _advice(status)).detail)
        else:
            advice = "This round has had no fault, so examine the program and the check themselves."
        raise violation(job, step, output, advice)


class RunCommands(Workload):
    """The commands of ``--run``. Each mount runs them in turn, and starts with another one."""

    STEPS_PER_S = 5

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._runner = JobRunner(
            workers, self.job, setting.scratch, retains=bool(setting.plan.check)
        )
        self._checks = {
            worker: UserCheck(worker, setting, self._runner)
            for worker in workers
            if setting.plan.check
        }
        self._guarantees = [*dict.fromkeys(map(_exits_with_0, setting.plan.commands))]

    def prepare(self) -> None:
        with self.workers[0].operation("mkdir shared", counted=False):
            (self.workers[0].directory / SHARED).mkdir()
        self._runner.prepare()

    def step(self, worker: Worker) -> None:
        self._check_if_due(worker)
        self._runner.run_next(worker)

    def finish(self, worker: Worker) -> None:
        self._check_if_due(worker)
        self._runner.remove_leftovers(worker)

    def _check_if_due(self, worker: Worker) -> None:
        if self._checks:
            self._checks[worker].run_if_due()

    def faults_max(self) -> int | None:
        return min((check.faults_max() for check in self._checks.values()), default=None)

    def needs_time(self) -> bool:
        checked = (check.passed for check in self._checks.values())
        return not all([*map(self._runner.passed, self._guarantees), *checked])

    def check(self) -> list[Check]:
        return self._runner.check(self._guarantees) + [
            Check(RUN, check.guarantee, Verdict.PASSED, check.passed, if_unchecked=NO_CHECK)
            for check in self._checks.values()
        ]

    def job(self, worker: Worker, number: int) -> ProgramJob:
        """See ``JobRunner``."""
        plan = self.setting.plan
        turn = self.setting.number - 1 + self.workers.index(worker) + number
        command = plan.commands[turn % len(plan.commands)]
        line = ["sh", "-c", anchored(command, plan.origin)]
        variables = {
            "TIDEFS_STRESS_SHARED": str(worker.directory / SHARED),
            "TIDEFS_STRESS_MOUNT": worker.mount.point,
            "TIDEFS_STRESS_SEED": str(worker.rng.randrange(1, 1 << 31)),
            ORIGIN: self.setting.plan.origin,
        }
        return ProgramJob(
            _exits_with_0(command),
            f"`{command}`",
            line,
            variables,
            is_corruption=lambda output: bool(re.search(FSX_MISMATCH, output)),
            advice=_advice,
            decisive=FSX_MISMATCH,
        )


def _advice(status: int) -> str:
    return advice_on_command(
        status, "No run has succeeded in this round, so check the command itself."
    )


def advice_on_command(status: int, otherwise: str) -> str:
    """Sentences about a command that has failed without a fault. ``otherwise``: the first one,
    unless the shell could not run a program."""
    cause = {
        NOT_FOUND: "The mistake is in the command: the shell did not find a program.",
        NOT_EXECUTABLE: "The mistake is in the command: a program is not executable.",
    }.get(status, otherwise)
    return (
        f"{cause} The command runs in a directory of the test: write a path relative to your"
        f' working directory as "${ORIGIN}"/PATH, within single quotes.'
    )


def _exits_with_0(command: str) -> str:
    return f"`{command}` exits with 0"


def anchored(command: str, origin: str) -> str:
    """Make a command that begins with the relative path of a program in ``origin`` run that
    program. The path could not be valid in the empty directory of a run."""
    first = re.match(r"\s*([\w.][\w.+-]*/[\w./+-]+)(?=$|[\s;&|<>])", command)
    if first and origin and local_paths.is_file(os.path.join(origin, first[1]), if_unknown=False):
        return f'"${ORIGIN}"/{command.lstrip()}'
    return command
