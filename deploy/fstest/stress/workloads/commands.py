"""The workload ``run``: the user's commands."""

import os
import re

from ..model import Check, Setting
from ..worker import Worker
from .base import Workload
from .programs import NOT_EXECUTABLE, NOT_FOUND, Job, JobRunner

FSX_MISMATCH = (
    r"(READ BAD DATA: offset = |non-zero data past EOF \("
    r"|Size error: (?!.*0xf{16})expected )0x[0-9a-f].*\n"
)
"""How fsx reports wrong data, before thousands of lines of its log (xfstests, ltp/fsx.c). A size of
-1 means that a call has failed."""
ORIGIN = "TIDEFS_STRESS_ORIGIN"


class Commands(Workload):
    """The commands of ``--run``. Each mount runs them in turn, and starts with another one."""

    STEPS_PER_S = 5

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._runner = JobRunner(workers, self.job, setting.scratch)
        self._guarantees = [*dict.fromkeys(map(_exits_with_0, setting.plan.commands))]

    def prepare(self) -> None:
        with self.workers[0].operation("mkdir shared", counted=False):
            (self.workers[0].directory / "shared").mkdir()
        self._runner.prepare()

    def step(self, worker: Worker) -> None:
        self._runner.run_next(worker)

    def finish(self, worker: Worker) -> None:
        self._runner.remove_leftovers(worker)

    def needs_time(self) -> bool:
        return not all(map(self._runner.passed, self._guarantees))

    def check(self) -> list[Check]:
        return self._runner.check(self._guarantees)

    def job(self, worker: Worker, number: int) -> Job:
        """See ``JobRunner``."""
        plan = self.setting.plan
        turn = self.setting.number - 1 + self.workers.index(worker) + number
        command = plan.commands[turn % len(plan.commands)]
        line = ["sh", "-c", anchored(command, plan.origin)]
        variables = {
            "TIDEFS_STRESS_SHARED": str(worker.directory / "shared"),
            "TIDEFS_STRESS_MOUNT": worker.mount.point,
            "TIDEFS_STRESS_SEED": str(worker.rng.randrange(1, 1 << 31)),
            ORIGIN: self.setting.plan.origin,
        }
        return Job(
            _exits_with_0(command),
            f"`{command}`",
            line,
            variables,
            is_corruption=lambda output: bool(re.search(FSX_MISMATCH, output)),
            advice=_advice,
            decisive=FSX_MISMATCH,
        )


def _advice(status: int) -> str:
    cause = {
        NOT_FOUND: "The mistake is in the command: the shell did not find a program.",
        NOT_EXECUTABLE: "The mistake is in the command: a program is not executable.",
    }.get(status, "No run has succeeded in this round, so check the command itself.")
    return (
        f"{cause} The command runs in an empty directory: write a path relative to your"
        f' working directory as "${ORIGIN}"/PATH, within single quotes.'
    )


def _exits_with_0(command: str) -> str:
    return f"`{command}` exits with 0"


def anchored(command: str, origin: str) -> str:
    """Make a command that begins with the relative path of a program in ``origin`` run that
    program. The path could not be valid in the empty directory of a run."""
    first = re.match(r"\s*([\w.][\w.+-]*/[\w./+-]+)(?=$|[\s;&|<>])", command)
    if first and origin and os.path.isfile(os.path.join(origin, first[1])):
        return f'"${ORIGIN}"/{command.lstrip()}'
    return command
