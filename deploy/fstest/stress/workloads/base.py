"""What a workload implements. `deploy/fstest/stress/workload_process.py` calls these methods."""

# ruff: noqa: B027 (the empty methods are optional hooks)

from abc import ABC, abstractmethod
from typing import ClassVar

from ..model import Check, Mount, Setting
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
    def mounts(cls, setting: Setting) -> list[Mount]:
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
