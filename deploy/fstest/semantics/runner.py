"""Runs litmus tests on mounts, each run in a new directory that is in no cache yet."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ....fs.errors import Code, TideError
from ....fs.ports.clock import Clock
from .actor import Actor, Link
from .lanes import Lane, awaited
from .links import MountLink
from .model import Litmus, Run
from .run import POLL_MS, Faults, OneRun, Stage, pause
from .steps import NAMES

FOUND_MAX_MS = 20_000


class Mounts(NamedTuple):
    """The mount points, and the directory for the tests."""

    points: Sequence[Path]
    directory: str
    """The path of the directory, relative to the root; it exists."""


class Runner:
    """Runs tests on a set of mounts, with one lane for each mount until ``close``."""

    def __init__(
        self,
        mounts: Mounts,
        clock: Clock,
        faults: Faults,
        link_of: Callable[[Path], Link] = MountLink,
        *,
        stop: threading.Event | None = None,
    ) -> None:
        """``link_of`` returns the ``Link`` of a mount point. Setting ``stop`` abandons the runs."""
        self._mounts = mounts
        self._link_of = link_of
        self._clock = clock
        self._faults = faults
        self._lanes = [Lane(name) for name, _ in zip(NAMES, mounts.points, strict=False)]
        self._stop = stop or threading.Event()
        self._runs = 0

    def close(self) -> None:
        """End the lanes, and wait until they have closed their files: another runner may use the
        mounts next. TIMED_OUT."""
        drained = [lane.start(lambda: None) for lane in self._lanes]
        for lane in self._lanes:
            lane.close()
        for future in drained:
            awaited(future)

    def run(self, test: Litmus, number: int, *, measure: bool) -> Run:
        """Execute run ``number`` (from 0) of a test. ``measure``: also measure staleness, which
        takes longer.

        TIMED_OUT if a step does not return; StoppedError.
        """
        pause(self._stop, 0)
        self._runs += 1
        with self._stage(test, f"{self._mounts.directory}/{test.name}-{self._runs}") as stage:
            return OneRun(stage, test, number).run(measure=measure)

    @contextmanager
    def _stage(self, test: Litmus, directory: str) -> Iterator[Stage]:
        """A new directory with the files of the test, which all its mounts see."""
        lanes = self._lanes[: test.mounts]
        points = self._mounts.points[: test.mounts]
        actors = [
            Actor(who, point / directory, test.files, self._link_of(point))
            for who, point in enumerate(points)
        ]
        lanes[0].do(partial(actors[0].prepare, test.files))
        for lane, point in zip(lanes[1:], points[1:], strict=True):
            lane.do(partial(self._until_found, point / directory))
        try:
            for lane, actor in zip(lanes, actors, strict=True):
                lane.do(actor.enter)
            yield Stage(lanes, actors, points, self._clock, self._faults, self._stop)
        finally:
            for lane, actor in zip(lanes, actors, strict=True):
                lane.start(actor.close)

    def _until_found(self, directory: Path) -> None:
        """Wait until the directory is visible: the mount may have cached a negative entry."""
        began_ns = self._clock.monotonic_ns()
        while not directory.exists():
            if self._clock.monotonic_ns() - began_ns > FOUND_MAX_MS * 1_000_000:
                raise TideError(
                    Code.TIMED_OUT,
                    f"{directory} was created by another mount and is not visible here",
                )
            pause(self._stop, POLL_MS)
