"""The process of one workload in one round: ``python -m`` this module with the workload's name.

The command itself never makes a call on a mount, so that a blocked mount cannot block it.
"""

import os
import sys
import threading
import traceback
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from ..testbed.time_source import now_s
from . import channel
from .channel import CHECK, STOP, WORK, Done, WorkerProgress
from .checkers.call_errors import NO_ERRORS
from .checkers.excuses import ExcuseUsage, summed
from .fault_log import FaultLog
from .model import CannotContinueError, Check, Setting, Verdict, ViolationError
from .worker import InterruptedByFaultError, LatencyMeter, Worker
from .workloads.catalogue import load
from .workloads.file_calls import sync_directory

REPORT_S = 0.5
AFTER_ERROR_S = 0.2
COMPLETES = "the workload runs to its end"


class WorkloadRunner:
    """Takes a workload through the phases of a round."""

    def __init__(self, name: str, setting: Setting) -> None:
        self._name = name
        self._directory = os.path.join(setting.directory, name)
        self._meter = LatencyMeter()
        self._stopping = threading.Event()
        kind = load(name)
        log = FaultLog(setting.fault_log, self._directory)
        self._workers = [
            Worker(name, mount, setting, log, self._meter, self._stopping)
            for mount in kind.mounts(setting)
        ]
        self._workload = kind(setting, self._workers)

    def run(self) -> None:
        """Obey the orders of the command, and end the process."""
        threading.Thread(target=self._report_progress, daemon=True).start()
        self._guarded(self._prepare)
        self._send_progress()
        channel.send(Done(self._workload.omitted))
        self._await(WORK)
        threads = [
            threading.Thread(target=self._guarded, args=[partial(self._work, worker)], daemon=True)
            for worker in self._workers
        ]
        for thread in threads:
            thread.start()
        self._await(STOP)
        self._stopping.set()
        for thread in threads:
            thread.join()
        channel.send(Done())
        self._await(CHECK)
        self._guarded(self._check)

    def _await(self, order: bytes) -> None:
        received = channel.receive()
        assert received == order, received

    def _prepare(self) -> None:
        first = self._workers[0]
        with first.operation(f"mkdir {self._name}", counted=False):
            first.directory.mkdir(parents=True)
            sync_directory(first.directory)
        self._workload.prepare()

    def _work(self, worker: Worker) -> None:
        while not self._stopping.is_set():
            due_s = now_s() + worker.rng.uniform(0.5, 1.5) / self._workload.STEPS_PER_S
            self._attempt(worker, self._workload.step)
            worker.pause(due_s - now_s())
        self._attempt(worker, self._workload.finish)

    def _attempt(self, worker: Worker, action: Callable[[Worker], None]) -> None:
        try:
            action(worker)
        except InterruptedByFaultError as error:
            self._workload.interrupted(worker, error)
            worker.pause(AFTER_ERROR_S)
            if error.restarted:
                worker.wait_until_mounted()

    def _check(self) -> None:
        for worker in self._workers:
            worker.wait_until_mounted()
        checks = self._workload.check()
        for worker in self._workers:
            worker.check_presumed()
        count = sum(worker.succeeded for worker in self._workers)
        self._conclude([*checks, Check(self._name, NO_ERRORS, Verdict.PASSED, count)])

    def _guarded(self, action: Callable[[], None]) -> None:
        """Call ``action``; any exception ends the process with a result."""
        try:
            action()
        except ViolationError as error:
            found = Check(
                self._name, error.guarantee, Verdict.VIOLATED, 1, error.detail, error.steps
            )
            self._conclude([replace(found, paths=tuple(map(self._path, error.files)))])
        except InterruptedByFaultError as error:
            detail = f"a call failed while no fault was active: {error}"
            self._conclude(
                [Check(self._name, NO_ERRORS, Verdict.VIOLATED, 1, detail, (error.step,))]
            )
        except CannotContinueError as error:
            self._conclude([Check(self._name, COMPLETES, Verdict.UNKNOWN, 0, str(error))])
        except Exception:
            detail = f"the workload has a bug:\n{traceback.format_exc()}"
            self._conclude([Check(self._name, COMPLETES, Verdict.UNKNOWN, 0, detail)])

    def _conclude(self, checks: list[Check]) -> None:
        self._send_progress()
        channel.conclude([*checks[:-1], replace(checks[-1], excuses=self._excuses())])

    def _excuses(self) -> tuple[ExcuseUsage, ...]:
        usages = [usage for worker in self._workers for usage in worker.ledger.usages()]
        return tuple(
            replace(usage, first=replace(usage.first, file=self._path(usage.first.file)))
            for usage in summed(sorted(usages, key=lambda usage: usage.first.began_s))
        )

    def _path(self, file: str) -> str:
        """The path of one of the workload's files, relative to the mount point."""
        return os.path.normpath(os.path.join(self._directory, file))

    def _report_progress(self) -> None:
        while True:
            threading.Event().wait(REPORT_S)
            self._send_progress()

    def _send_progress(self) -> None:
        latest = [worker.recent[-1] for worker in self._workers if worker.recent]
        pending = [channel.printable(step) for step in latest if step.ended_s is None]
        needs_time = self._workload.needs_time()
        faults_max = self._workload.faults_max()
        channel.send(
            WorkerProgress(
                now_s(), self._meter.take(), pending, needs_time, self._excuses(), faults_max
            )
        )


if __name__ == "__main__":
    WorkloadRunner(sys.argv[1], channel.receive_setting()).run()
