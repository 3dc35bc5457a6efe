"""One application on one mount: records its operations, and recognises the effects of faults."""

import errno
import json
import os
import random
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path

from ..testbed.time_source import now_s
from .checkers import excused
from .checkers.call_errors import NO_ERRORS, CallErrors, EndedCall
from .checkers.excuses import ExcuseLedger
from .fault_log import FaultLog
from .latencies import Histogram
from .model import CannotContinueError, Fault, Setting, StressMount, ViolationError, WorkloadStep

RECENT_STEPS = 12
POLL_S = 0.05


class InterruptedByFaultError(Exception):
    """An operation was affected by a fault, and its outcome is unknown.

    ``restarted``: the client was killed. All open files of the mount are then dead, and the changes
    that were not durable may be lost. Otherwise ``step.error`` is the errno.
    """

    def __init__(self, step: WorkloadStep, *, restarted: bool) -> None:
        super().__init__(f"{step.what}: {step.result}")
        self.step = step
        self.restarted = restarted


class LatencyMeter:
    """The latencies of the operations since the last ``take``. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._histogram = Histogram()

    def observe(self, seconds: float, *, failed: bool) -> None:
        """Count one operation."""
        with self._lock:
            self._histogram.observe(seconds, failed=failed)

    def take(self) -> Histogram:
        """Return the latencies, and begin anew."""
        with self._lock:
            taken = self._histogram
            self._histogram = Histogram()
        return taken


class Worker:
    """The view of one thread of a workload.

    ``directory``: the workload's directory on this mount, which all its workers share. ``rng``:
    the worker's random numbers, from the seed. ``stopping`` is set at the end of the round.
    ``ledger``: the excuses that were needed, for files relative to ``directory``.
    """

    def __init__(
        self,
        workload: str,
        mount: StressMount,
        setting: Setting,
        log: FaultLog,
        meter: LatencyMeter,
        stopping: threading.Event,
    ) -> None:
        self.mount = mount
        self.directory = Path(mount.point, setting.directory, workload)
        self.rng = random.Random(f"{setting.plan.seed} {setting.number} {workload} {mount.name}")
        self.log = log
        self.ledger = ExcuseLedger()
        self.errors = CallErrors(mount)
        self.stopping = stopping
        self.recent: deque[WorkloadStep] = deque(maxlen=RECENT_STEPS)
        self.succeeded = 0
        self._meter = meter
        self._presumed: list[tuple[set[float], Callable[[Fault], bool], ViolationError]] = []
        self._has_space = setting.plan.is_temporary  # the testbed has checked the free space
        self._mounted_since_s = now_s()

    @contextmanager
    def operation(
        self,
        what: str,
        expected: Collection[int] = (),
        *,
        counted: bool = True,
        file: str | Path = ".",
        reports: bool = False,
        syncs_since_s: float = inf,
    ) -> Iterator[WorkloadStep]:
        """Time and record the calls in the block, which may set the ``result`` of the step.

        An OSError with an ``expected`` errno is raised again. An error that a fault explains raises
        InterruptedByFaultError, as does any outcome after the client was killed. Every other
        OSError raises ViolationError, or CannotContinueError if another file system is full.
        ``counted``: the block counts among the workload's operations and latencies.
        ``file``: what the block uses, relative to ``directory``. ``reports``: the block writes,
        syncs or closes that file, and so can report the loss of a buffered change.
        ``syncs_since_s``: the block syncs data that may have been written since that time.
        """
        step = WorkloadStep(self.mount.name, what, now_s())
        call = EndedCall(str(file), step.began_s, reports or syncs_since_s < inf, syncs_since_s)
        self.errors.note_use(call)
        self.recent.append(step)
        try:
            yield step
        except OSError as error:
            step.error = error.errno or errno.EIO
            step.result = errno.errorcode.get(step.error, str(step.error))
            self._end(step, file, failed=step.error not in expected, counted=counted)
            if step.error in expected:
                raise
            detail = f"{step.what} on {step.mount} failed: {os.strerror(step.error)}"
            files = [call.file]
            if isinstance(error.filename, str | Path):
                files = [os.path.relpath(error.filename, self.directory)]
                detail += f": {files[0]!r}"
            violation = ViolationError(NO_ERRORS, detail, self.recent, files)
            causes = [
                fault
                for fault in self.log.faults()
                if self.errors.explains(step.error, call, [fault])
            ]
            if excuse := self.errors.accept(step.error, call, causes):
                explains = partial(self.errors.still_explains, step.error, call)
                self.presume(causes, explains, violation)
                self.ledger.use(excuse, step.scope(file))
                raise InterruptedByFaultError(step, restarted=False) from None
            if step.error in (errno.ENOSPC, errno.EDQUOT) and not self._has_space:
                raise CannotContinueError(f"{detail}; free space, and repeat the test") from None
            raise violation from None
        except Exception:
            self._end(step, file, failed=True, counted=counted)
            raise
        self._end(step, file, failed=False, counted=counted)

    def presume(
        self, causes: list[Fault], explains: Callable[[Fault], bool], otherwise: ViolationError
    ) -> None:
        """Note that an excuse holds only if one of its causes still ``explains`` the result when
        the costs of the outages are known."""
        if causes:
            self._presumed.append(({fault.began_s for fault in causes}, explains, otherwise))

    def check_presumed(self) -> None:
        """ViolationError if the costs of the outages refute an excuse."""
        for starts_s, explains, violation in self._presumed:
            if not any(explains(fault) for fault in self.log.faults() if fault.began_s in starts_s):
                violation.detail += "\nNo conflict or lost lock of these files was recorded."
                raise violation

    def _end(self, step: WorkloadStep, file: str | Path, *, failed: bool, counted: bool) -> None:
        step.ended_s = now_s()
        restarted = bool(self._restarts())
        if counted:
            self._meter.observe(step.ended_s - step.began_s, failed=failed or restarted)
        if restarted:
            if failed:
                self.ledger.use(excused.KILLED, step.scope(file))
            step.result = "the client was killed" if self.mount.mode else "hit by the fault"
            raise InterruptedByFaultError(step, restarted=True) from None
        if not failed:
            self.succeeded += 1

    def _restarts(self) -> list[Fault]:
        faults = self.log.since(self._mounted_since_s)
        return [fault for fault in faults if self.mount.name in fault.restarts]

    def wait_until_mounted(self) -> None:
        """Wait until a killed client runs again. Operations count as interrupted until then."""
        while True:
            checked_s = now_s()
            if all(fault.ended_s is not None for fault in self._restarts()):
                self._mounted_since_s = checked_s
                return
            threading.Event().wait(POLL_S)

    def pause(self, seconds: float) -> None:
        """Wait, but not beyond the end of the round."""
        self.stopping.wait(seconds)


STATS = "user.tidefs.stats"
PROBE_INTERVAL_S = 0.25


class ConnectedPeriods:
    """The periods in which the mount of a worker is known to have been connected. A mount in any
    other mode counts as always connected.

    One probe proves the whole period since the mount's last change of state. To evaluate an
    operation, probe at any time after it. A buffered change moves to the offline log at a
    disconnection, so ask about the time until the change was committed.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._probed_s = -inf
        self._periods: list[tuple[float, float]] = []

    def probe(self) -> None:
        """Query the mount, which needs no server. Raises what ``Worker.operation`` raises."""
        mount = self._worker.mount
        if mount.mode != "coda":
            return
        unavailable = self._worker.operation("query the connection state", [errno.ENONET])
        with suppress(OSError):
            with unavailable as step:
                status = json.loads(os.getxattr(mount.point, STATS))["connection"]
                step.result = status["state"]
            self._probed_s = now_s()
            if status["state"] == "connected":
                self._extend(self._probed_s - status["state_ms"] / 1000, step.began_s)

    def probe_if_due(self) -> None:
        """Probe, but at most every PROBE_INTERVAL_S."""
        if now_s() - self._probed_s >= PROBE_INTERVAL_S:
            self.probe()

    def _extend(self, began_s: float, ended_s: float) -> None:
        if self._periods and began_s <= self._periods[-1][1]:
            self._periods[-1] = min(began_s, self._periods[-1][0]), ended_s
        else:
            self._periods.append((began_s, ended_s))

    def was_connected(self, began_s: float, ended_s: float) -> bool:
        """Whether the probes so far prove that the mount was connected throughout."""
        if self._worker.mount.mode != "coda":
            return True
        return any(since <= began_s and ended_s <= until for since, until in self._periods)
