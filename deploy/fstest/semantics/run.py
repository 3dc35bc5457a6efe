"""Executes and records the runs of litmus tests, each in a directory that is in no cache yet."""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ....fs.errors import Code, TideError
from ..testbed.time_source import now_s
from .actor import Actor, Link
from .lanes import Lane, at_once
from .leader_kills import LeaderKills
from .model import ERROR_PREFIX, Event, Litmus, Recording, Run, Trips, outcome_of
from .steps import NAMES, KillLeader, Race, Step, Until

ATTRIBUTE = "user.tidefs.stats"
BACKGROUND = frozenset({"KeepAlive", "GetMember", "Release", "NoteReadings", "ListVolumes"})
"""Background and deferred requests, which are not attributed to a step."""


class Meter:
    """Counts the round trips of one mount between two samples.

    Reading the attribute itself causes round trips if the kernel has no cached attributes for the
    permission check. The attribute is therefore read twice at first, and the difference is
    subtracted from each sample.
    """

    def __init__(self, point: Path) -> None:
        self._point = point
        first = _read_counts(point)
        self._last = _read_counts(point)
        self._cost = between(first, self._last)

    def read(self) -> Trips | None:
        """Return the requests since the last sample; None if unknown."""
        before, self._last = self._last, _read_counts(self._point)
        return between(self._cost, between(before, self._last))


def _read_counts(point: Path) -> Trips | None:
    """How often each request was sent since the mount."""
    try:
        fields = json.loads(os.getxattr(point, ATTRIBUTE))
    except (OSError, ValueError):
        return None
    trips = fields.get("round_trips") if isinstance(fields, dict) else None
    return trips if isinstance(trips, dict) else None


def between(before: Trips | None, after: Trips | None) -> Trips | None:
    """Return the increase of each count; None if either sample is unknown. Pure."""
    if before is None or after is None:
        return None
    return {
        name: count - before.get(name, 0)
        for name, count in after.items()
        if count > before.get(name, 0) and name not in BACKGROUND
    }


UNTIL_MAX_MS = 10_000
"""The maximum time that a run waits for the new state to become visible."""
POLL_MS = 5
POLL_SHARE = 0.02
"""The pause between two attempts grows to this share of the time waited, which is therefore the
precision of a measured staleness."""
HEAD_STARTS_MS = (0, 1, 2, 5, 10, 20, 40)
"""The delays of one mount in a race. Each mount is delayed in turn."""
LEADER_DIES = "the leader is killed"


class StoppedError(Exception):
    """The run was abandoned, because of an interruption or the failure of another run."""


class Stage(NamedTuple):
    """The environment of a run: a lane, an actor and a mount point for each mount."""

    lanes: Sequence[Lane]
    actors: Sequence[Actor]
    points: Sequence[Path]
    faults: LeaderKills | None
    stop: threading.Event
    directory: str
    recorders: tuple[str, ...]


class _Observation(NamedTuple):
    seen: str
    began_us: int
    ended_us: int


class OneRun:
    """One run of a test. ``number`` counts the runs from 0."""

    def __init__(self, stage: Stage, test: Litmus, number: int) -> None:
        self._stage = stage
        self._test = test
        self._number = number
        self._began_s = now_s()
        self._meters: Sequence[Meter] = ()
        self._events: list[Event] = []
        self._seen: dict[str, str] = {}
        self._stale_us: int | None = None
        self._fresh = True

    def run(self, *, measure: bool) -> Run:
        """Execute the steps. Steps that only measure staleness are executed only with
        ``measure``."""
        self._make_ready()
        for part in self._test.program:
            pause(self._stage.stop, 0)
            if self._stage.faults and self._stage.faults.maybe_inject():
                self._note_death(self._now_us())
            match part:
                case Step():
                    self._step(part)
                case Race():
                    self._race(part)
                case Until() if measure:
                    self._until(part)
                case KillLeader():
                    assert self._stage.faults, "kills must be requested on the command line"
                    began_us = self._now_us()
                    self._stage.faults.kill_leader()
                    self._note_death(began_us)
        outcome = outcome_of(self._test, self._seen)
        clients, directory = self._stage.recorders, self._stage.directory
        recording = Recording(clients, directory, self._began_s, now_s()) if clients else None
        return Run(outcome, self._seen, self._events, self._stale_us, self._fresh, recording)

    def _make_ready(self) -> None:
        """Execute the setup steps, which are recorded only if they fail, and then start the
        clock."""
        for step in self._test.before:
            observation = self._stage.lanes[step.who].do(partial(self._execute, step))
            self._note(step._replace(seen=""), observation)
        self._meters = [
            lane.do(partial(Meter, point))
            for lane, point in zip(self._stage.lanes, self._stage.points, strict=True)
        ]
        self._began_s = now_s()

    def _now_us(self) -> int:
        return int((now_s() - self._began_s) * 1_000_000)

    def _note_death(self, began_us: int) -> None:
        self._events.append(Event(None, LEADER_DIES, "", began_us, self._now_us()))

    def _trips(self, who: int) -> Trips | None:
        return self._stage.lanes[who].do(self._meters[who].read)

    def _execute(self, step: Step | Until) -> _Observation:
        """Execute and time a step. Runs in the lane of the step's mount."""
        began_us = self._now_us()
        seen = self._stage.actors[step.who].do(step.action)
        return _Observation(seen, began_us, self._now_us())

    def _note(self, step: Step, observation: _Observation) -> None:
        if step.seen or observation.seen.startswith(ERROR_PREFIX):
            self._seen[step.seen or step.action.description] = observation.seen

    def _step(self, step: Step) -> None:
        observation = self._stage.lanes[step.who].do(partial(self._execute, step))
        trips = self._trips(step.who)
        self._note(step, observation)
        self._events.append(Event(step.who, step.action.description, *observation, trips))

    def _race(self, race: Race) -> None:
        runners = sorted({step.who for step in race.steps})

        def run(who: int) -> list[tuple[Step, _Observation]]:
            threading.Event().wait(head_start_ms(who, len(runners), self._number) / 1000)
            return [(step, self._execute(step)) for step in race.steps if step.who == who]

        done = at_once([(self._stage.lanes[who], partial(run, who)) for who in runners])
        events: list[Event] = []
        for who, attempts in zip(runners, done, strict=True):
            trips = self._trips(who)
            for step, observation in attempts:
                self._note(step, observation)
                events.append(Event(who, step.action.description, *observation, raced=True))
            events[-1] = events[-1]._replace(trips=trips, trips_of=len(attempts))
        self._events += sorted(events, key=lambda event: event.began_us)

    def _until(self, until: Until) -> None:
        """Measure for how long the old state is visible after the last change of another mount."""
        changed_us = max(event.ended_us for event in self._events if event.who != until.who)
        attempts = self._stage.lanes[until.who].do(partial(self._poll_until, until))
        trips = self._trips(until.who)
        first, last = attempts[0], attempts[-1]
        earlier = [
            _Observation(event.seen, event.began_us, event.ended_us)
            for event in self._events
            if event.description == until.action.description and event.began_us >= changed_us
        ]
        stale = [
            observation.ended_us
            for observation in (*earlier, *attempts)
            if observation.seen != until.wanted
        ]
        self._stale_us = max(stale, default=changed_us) - changed_us
        self._fresh = last.seen == until.wanted
        if len(attempts) == 1:
            return  # the new state was visible at once
        words = f"{until.action.description} repeatedly"
        event = Event(until.who, words, last.seen, first.began_us, last.ended_us, trips)
        self._events.append(event._replace(attempts=len(attempts)))

    def _poll_until(self, until: Until) -> list[_Observation]:
        attempts = [self._execute(until)]
        while attempts[-1].seen != until.wanted:
            waited_ms = (attempts[-1].ended_us - attempts[0].began_us) / 1_000
            if waited_ms > UNTIL_MAX_MS:
                break
            pause(self._stage.stop, max(POLL_MS, waited_ms * POLL_SHARE))
            attempts.append(self._execute(until))
        return attempts


def pause(stop: threading.Event, duration_ms: float) -> None:
    """Wait for the duration; StoppedError as soon as ``stop`` is set."""
    if stop.wait(duration_ms / 1000):
        raise StoppedError


def head_start_ms(who: int, mounts: int, number: int) -> int:
    """How long mount ``who`` waits in run ``number`` of a race, so that the timing varies. Pure."""
    turn, whose = divmod(number, mounts)
    return HEAD_STARTS_MS[turn % len(HEAD_STARTS_MS)] if who == whose else 0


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
        links = [self._link_of(point) for point in points]
        actors = [
            Actor(who, point / directory, test.files, links[who])
            for who, point in enumerate(points)
        ]
        lanes[0].do(partial(actors[0].prepare, test.files))
        for lane, point in zip(lanes[1:], points[1:], strict=True):
            lane.do(partial(self._until_found, point / directory))
        try:
            for lane, actor in zip(lanes, actors, strict=True):
                lane.do(actor.enter)
            recorders = tuple(link.recorder for link in links if link.recorder)
            yield Stage(lanes, actors, points, self._faults, self._stop, directory, recorders)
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
