"""Runs litmus tests on mounts, each run in a new directory that is in no cache yet."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from ....fs.errors import Code, TideError
from ..testbed.time_source import now_s
from .actor import Actor
from .lanes import Lane
from .leader_kills import LeaderKills
from .links import Link
from .model import Litmus, Run
from .run import POLL_MS, OneRun, Stage, pause
from .steps import NAMES

FOUND_MAX_S = 20


class Runner:
    """Runs tests on the mounts ``points``, with one lane for each mount until ``close``.

    ``directory``: an existing directory for the tests, relative to the root. Setting ``stop``
    abandons the runs. ``link_of`` returns the ``Link`` of a mount point.
    """

    def __init__(
        self,
        points: Sequence[Path],
        directory: str,
        faults: LeaderKills | None,
        stop: threading.Event,
        link_of: Callable[[Path], Link] = Link,
    ) -> None:
        self._points = points
        self._directory = directory
        self._link_of = link_of
        self._faults = faults
        self._lanes = [Lane(name) for name in NAMES[: len(points)]]
        self._stop = stop
        self._runs = 0

    def close(self) -> list[Future[None]]:
        """End the lanes. The futures complete when the lanes have closed their files."""
        drained = [lane.start(lambda: None) for lane in self._lanes]
        for lane in self._lanes:
            lane.close()
        return drained

    def run(self, test: Litmus, number: int, *, measure: bool) -> Run:
        """Execute run ``number`` (from 0) of a test. ``measure``: also measure staleness, which
        takes longer.

        TIMED_OUT if a step does not return; StoppedError.
        """
        pause(self._stop, 0)
        self._runs += 1
        with self._stage(test, f"{self._directory}/{test.name}-{self._runs}") as stage:
            return OneRun(stage, test, number).run(measure=measure)

    @contextmanager
    def _stage(self, test: Litmus, directory: str) -> Iterator[Stage]:
        """A new directory with the files of the test, which all its mounts see."""
        lanes = self._lanes[: test.mounts]
        points = self._points[: test.mounts]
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
            yield Stage(lanes, actors, points, self._faults, self._stop)
        finally:
            for lane, actor in zip(lanes, actors, strict=True):
                lane.start(actor.close)

    def _until_found(self, directory: Path) -> None:
        """Wait until the directory is visible: the mount may have cached a negative entry."""
        began_s = now_s()
        while not directory.exists():
            if now_s() - began_s > FOUND_MAX_S:
                raise TideError(
                    Code.TIMED_OUT,
                    f"{directory} was created by another mount and is not visible here",
                )
            pause(self._stop, POLL_MS)
