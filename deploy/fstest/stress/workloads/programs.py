"""Workloads that run other programs: the commands of ``--run``, fio and stress-ng."""

import os
import re

from ..model import Check, Mount, Setting
from ..worker import Worker
from .base import Workload
from .jobs import NOT_EXECUTABLE, NOT_FOUND, Job, JobRunner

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
        return Job(_exits_with_0(command), f"`{command}`", line, variables, advice=_advice)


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

    def job(self, worker: Worker, number: int) -> Job:
        """See ``JobRunner``."""
        line = [
            *("fio", "--name=verify", "--filename=data", "--size=512k", "--rate_iops=20"),
            *("--rw=randrw", "--bsrange=4k-64k", "--ioengine=psync", "--fallocate=none"),
            *("--end_fsync=1", "--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0"),
            "--thread",  # a job's process would leave the process group
            *("--clocksource=clock_gettime", "--eta=never", "--output=/dev/null"),
            f"--randseed={worker.rng.randrange(1 << 31)}",
        ]
        return Job(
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
    def mounts(cls, setting: Setting) -> list[Mount]:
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

    def job(self, worker: Worker, number: int) -> Job:
        """See ``JobRunner``."""
        turn = self.setting.plan.seed + self.setting.number + number
        name, *options = self.STRESSORS[turn % len(self.STRESSORS)].split()
        line = [
            *("stress-ng", f"--{name}", "1", *options),
            *("--verify", "--timeout", "1s", "--temp-path", "."),
        ]
        return Job(
            self.SUCCEEDS,
            f"stress-ng --{name}",
            line,
            runs_anywhere=True,
            has_failed=self._has_failed,
        )

    def _has_failed(self, status: int, output: str) -> bool:
        return status not in (0, *self.SKIPPED) or "stress-ng: fail:" in output
