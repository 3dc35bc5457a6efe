"""Executes the plans of all modes concurrently, with one thread for each mode and each pair.

The main thread only waits and reports, so that it receives Ctrl-C.
"""

import queue
import shutil
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from ....fs.ports.clock import Clock
from ...interruption import interruption
from .lanes import Lane
from .model import Litmus, Result
from .mounts import Site
from .plan import Plan, Share
from .run import Faults
from .runner import Mounts, Runner

CHECK_S = 0.1
STOP_MAX_S = 5
"""How long the command waits for the current steps after an interruption or a failure."""

Trial = Callable[[Runner, Litmus, str], Result]
"""Executes all runs of a test in a mode."""


class Schedule:
    """One execution of the plans. Without ``overlap``, the modes run in sequence."""

    def __init__(
        self, site: Site, clock: Clock, faults: Faults, trial: Trial, *, overlap: bool
    ) -> None:
        self._site = site
        self._clock = clock
        self._faults = faults
        self._trial = trial
        self._overlap = overlap
        self._stop = threading.Event()
        self._finished: queue.SimpleQueue[Result | BaseException | None] = queue.SimpleQueue()
        """The results, the failures, and None for each mode that has ended."""

    def run(self, plans: Sequence[Plan], report: Callable[[Result], None]) -> list[Result]:
        """Run all tests, and report each result as it arrives. The first failure ends all modes."""
        lanes = {plan.mode: Lane(plan.mode) for plan in plans}
        first = lanes[plans[0].mode]
        modes: list[Future[None]] = []
        try:
            for plan in plans:
                lane = lanes[plan.mode] if self._overlap else first
                modes.append(lane.start(partial(self._run_mode, plan)))
            return self._collect(len(plans), report)
        finally:
            self._stop.set()
            for lane in lanes.values():
                lane.close()
            wait(modes, STOP_MAX_S)

    def _collect(self, running: int, report: Callable[[Result], None]) -> list[Result]:
        results: list[Result] = []
        while running:
            interruption.check()
            try:
                finished = self._finished.get(timeout=CHECK_S)
            except queue.Empty:
                continue
            if isinstance(finished, BaseException):
                raise finished
            if finished is None:
                running -= 1
            else:
                report(finished)
                results.append(finished)
        return results

    @contextmanager
    def _forwarding_failures(self) -> Iterator[None]:
        """Pass a failure to the main thread immediately, and stop the other threads."""
        try:
            yield
        except BaseException as error:
            self._finished.put(error)
            self._stop.set()

    def _run_mode(self, plan: Plan) -> None:
        with self._forwarding_failures():
            _concurrently(self._run_share, plan.mode, plan.pairs)
            self._run_share(plan.mode, plan.wide)
            _concurrently(self._remove_files, plan.mode, plan.shares)
            self._finished.put(None)

    def _run_share(self, mode: str, share: Share) -> None:
        with self._forwarding_failures():
            mounts = Mounts(self._points(mode, share), self._directory(share))
            runner = Runner(mounts, self._clock, self._faults, stop=self._stop)
            with self._forwarding_failures():
                for test in share.tests:
                    self._finished.put(self._trial(runner, test, mode))
            runner.close()

    def _remove_files(self, mode: str, share: Share) -> None:
        """Remove the files of a share while other modes still run. Its directory remains, because
        that removal would change the directory that all modes use. Errors are left to the final
        removal, which reports them."""
        if self._stop.is_set():
            return
        with suppress(OSError):
            for path in list((self._points(mode, share)[0] / self._directory(share)).iterdir()):
                if not self._stop.is_set():
                    shutil.rmtree(path, ignore_errors=True)

    def _points(self, mode: str, share: Share) -> list[Path]:
        return [self._site.points[mode][index] for index in share.mounts]

    def _directory(self, share: Share) -> str:
        return f"{self._site.directory}/{share.directory}"


def _concurrently(work: Callable[[str, Share], None], mode: str, shares: Sequence[Share]) -> None:
    """Do the work for each share in a thread of its own, and wait for all."""
    futures = []
    for share in shares:
        lane = Lane(share.directory)
        futures.append(lane.start(partial(work, mode, share)))
        lane.close()
    for future in futures:
        future.result()
