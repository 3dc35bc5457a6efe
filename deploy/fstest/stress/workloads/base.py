"""What a workload implements, and what the guarantees of a mode let it expect.

`deploy/fstest/stress/workload_process.py` calls the methods of a workload.
"""

# ruff: noqa: B027 (the empty methods are optional hooks)

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar

from ...testbed.time_source import now_s
from ..checkers.costs import Harm
from ..checkers.exposure import RECOVERY_S, STALE_MAX_S, WHOLE_FILE_MODES
from ..fault_log import FaultLog
from ..model import TAKEOVER, Check, Setting, StressMount, StressPlan, ViolationError
from ..worker import InterruptedByFaultError, Worker


class Workload(ABC):
    """A workload in one round. It has one thread for each worker, and a process of its own.

    Every method may raise ViolationError. Every call on a mount belongs in ``Worker.operation``.
    """

    STEPS_PER_S: ClassVar[float] = 20
    """The most steps of one worker in a second, which bounds the history and shares the
    processors among the workloads."""

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        self.setting = setting
        self.workers = workers
        self.omitted: dict[str, str] = {}
        """The parts that ``prepare`` has found impossible, with the reason."""

    @classmethod
    def mounts(cls, setting: Setting) -> list[StressMount]:
        """The mounts that get a worker."""
        return setting.mounts

    def prepare(self) -> None:
        """Create the initial files, durably. The workload's directory exists, and no fault has been
        injected yet."""

    @abstractmethod
    def step(self, worker: Worker) -> None:
        """Make a few calls. Called repeatedly, in the worker's thread."""

    def needs_time(self) -> bool:
        """Whether the load should go on, if this is the only workload and the duration allows."""
        return False

    def faults_max(self) -> int | None:
        """A fault, or a pair that overlaps, begins only while the round has had fewer faults than
        this. The number never decreases. None: no limit."""
        return None

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Note that ``step`` or ``finish`` has raised ``error``. The mount may still be dead."""

    def finish(self, worker: Worker) -> None:
        """Close the worker's files, in its thread, after all faults have been repaired."""

    @abstractmethod
    def check(self) -> list[Check]:
        """Check the history and the final state. All workers have finished, and all mounts are
        connected and have reintegrated their changes."""

    @classmethod
    def clean(cls, setting: Setting) -> None:
        """Remove what deleting the directory of the round would not, such as volumes. Called in a
        new process, also if the workload was killed at any point or never started."""


RETRY_S = 1.0
WITHHELD = "a fault can take a coda mount offline, where it withholds its changes"
"""Why a workload omits a part if ``may_go_offline``."""


def has_whole_files(plan: StressPlan) -> bool:
    """Whether an open file is a local copy, which close(2) publishes."""
    return plan.guarantees in WHOLE_FILE_MODES


def shows_writes_at_once(plan: StressPlan) -> bool:
    """Whether other mounts see a write before the writer closes the file."""
    return plan.guarantees in ("strict", "uncached")


def may_go_offline(plan: StressPlan) -> bool:
    """Whether a mount can be offline, and so withhold its changes until the end of the round."""
    return plan.guarantees == "coda" and any(kind != TAKEOVER for kind in plan.faults)


def may_withhold(log: FaultLog, file: str, mount: str, since_s: float) -> bool:
    """Whether a fault can have lost or delayed changes of a file, or in a directory, that the mount
    has buffered since then."""
    return any(mount in fault.restarts for fault in log.since(since_s)) or any(
        fault.harms(mount, Harm.DELAY, file) or fault.fills_disk
        for fault in log.since(since_s - RECOVERY_S)
    )


def may_lose(log: FaultLog, file: str, mount: str, since_s: float) -> bool:
    """Whether a fault can have lost data that the mount has written since then and not synced."""
    lost_power = any(fault.loses_power for fault in log.since(since_s))
    return lost_power or may_withhold(log, file, mount, since_s)


def once_caches_expire(plan: StressPlan, verify: Callable[[], None]) -> None:
    """Call ``verify``, and repeat it after a violation for as long as ``nfs`` may cache names."""
    deadline_s = now_s() + (STALE_MAX_S if plan.guarantees == "nfs" else 0)
    while now_s() < deadline_s:
        try:
            return verify()
        except ViolationError:
            threading.Event().wait(RETRY_S)
    return verify()


def after_late_error(workload: Workload, worker: Worker, action: Callable[[], None]) -> None:
    """Call ``action`` after the load, and again if it fails as a fault of the round allows. The
    first write after an open reports a loss that no caller has received, once
    (docs/spec/guarantees.md, "Errors")."""
    try:
        action()
    except InterruptedByFaultError as error:
        workload.interrupted(worker, error)
        action()
