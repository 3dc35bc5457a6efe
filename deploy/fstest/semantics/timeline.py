"""Lays out the diagram of one run: time runs downwards, and each mount has a line. Pure.

It is a space-time diagram (Lamport 1978). The order of all starts and ends is exact, but distances
are not to scale, because a step may take microseconds or seconds. Two steps overlap in the diagram
exactly if they overlapped in the run.
"""

import textwrap
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .formatting import time_of
from .model import Event, Run
from .steps import NAMES, disconnects, reconnects

TIME_WIDTH = 58
LABEL_WIDTH = 138
LABEL_GAP = 10
REACH = 74
"""The distance between the line of the servers and that of a mount beside it."""
HEAD = 34
FOOT = 12
LINE = 15
GAP = 11
BAND = 2 * LINE
"""The space above a race for its heading."""
LABEL_CHARACTERS = 21
SERVERS = "servers"
TOGETHER = "at the same time"
_LEAVES = frozenset(disconnects(weak=weak).description for weak in (False, True))
_RETURNS = reconnects().description


class Line(NamedTuple):
    """The line of a mount or of the servers."""

    name: str
    x: int


class Text(NamedTuple):
    """One line of a label. ``value``: the observation that follows the text."""

    description: str
    value: str = ""
    faint: bool = False


class Bar(NamedTuple):
    """A step from its start to its end, with its label on the side away from the servers."""

    x: int
    top: int
    bottom: int
    label_x: int
    label_left: bool
    texts: tuple[Text, ...]
    measured: bool


class RoundTrips(NamedTuple):
    """Round trips between a mount (``x``) and the servers (``to_x``): of one step, or of all steps
    of that mount in a race."""

    x: int
    to_x: int
    top: int
    bottom: int
    trips: int

    @property
    def description(self) -> str:
        return f"{self.trips} trip{'' if self.trips == 1 else 's'}"


class Mark(NamedTuple):
    """An event of the servers."""

    x: int
    y: int
    description: str


class Absence(NamedTuple):
    """An interval in which a mount is offline or weakly connected."""

    x: int
    top: int
    bottom: int


class Moment(NamedTuple):
    """A time at the margin."""

    y: int
    description: str


class Timeline(NamedTuple):
    """All elements of the diagram, in pixels. ``bands``: the start and end of each race."""

    width: int
    height: int
    lines: tuple[Line, ...]
    bars: tuple[Bar, ...]
    round_trips: tuple[RoundTrips, ...]
    marks: tuple[Mark, ...]
    absences: tuple[Absence, ...]
    moments: tuple[Moment, ...]
    bands: tuple[tuple[int, int], ...]


class _Lanes(NamedTuple):
    xs: list[int]
    servers_x: int
    width: int
    left: int

    def label_x(self, who: int) -> int:
        return self.xs[who] + (-LABEL_GAP if who < self.left else LABEL_GAP)


def lay_out(run: Run, mounts: int) -> Timeline:
    """Lay out the diagram of a run with the given number of mounts."""
    lanes = _lanes(mounts)
    rows = _rows(run.events)
    names = [Line(NAMES[who], x) for who, x in enumerate(lanes.xs)]
    bars, round_trips, marks = [], [], []
    for event, (top, bottom) in zip(run.events, rows, strict=True):
        if event.who is None:
            marks.append(Mark(lanes.servers_x, (top + bottom) // 2, event.description))
            continue
        bars.append(_bar(event, top, bottom, lanes))
        if count := sum((event.trips or {}).values()):
            first = _first_of(event, run.events, rows) if event.raced else top
            x = lanes.xs[event.who]
            round_trips.append(RoundTrips(x, lanes.servers_x, first, bottom, count))
    return Timeline(
        width=lanes.width,
        height=max((bottom for _, bottom in rows), default=HEAD) + GAP + FOOT,
        lines=(*names, Line(SERVERS, lanes.servers_x)),
        bars=tuple(bars),
        round_trips=tuple(round_trips),
        marks=tuple(marks),
        absences=tuple(_absences(run.events, rows, lanes)),
        moments=_moments(run.events, rows),
        bands=_bands(run.events, rows),
    )


def _lanes(mounts: int) -> _Lanes:
    """Position the lines. The servers are in the middle, so that no label lies between them and a
    mount."""
    left = (mounts + 1) // 2
    space = LABEL_WIDTH + LABEL_GAP
    xs = [TIME_WIDTH + space * (who + 1) for who in range(left)]
    servers_x = xs[-1] + REACH
    xs += [servers_x + REACH + space * number for number in range(mounts - left)]
    return _Lanes(xs, servers_x, servers_x + REACH + space * (mounts - left), left)


def _rows(events: Sequence[Event]) -> list[tuple[int, int]]:
    """The top and bottom of each event, in the order of time, with space for the labels."""
    moments = [
        (at_us, kind, index)
        for index, event in enumerate(events)
        for kind, at_us in enumerate((event.began_us, max(event.ended_us, event.began_us + 1)))
    ]
    # An end comes before a start at the same moment.
    moments.sort(key=lambda moment: (moment[0], -moment[1], moment[2]))
    tops: dict[int, int] = {}
    bottoms: dict[int, int] = {}
    y, in_race = HEAD, False
    for _, kind, index in moments:
        y += GAP
        if events[index].raced != in_race:
            y += GAP if in_race else BAND
            in_race = not in_race
        if kind == 0:
            tops[index] = y
        else:
            y = max(y, tops[index] + LINE * len(_texts(events[index])))
            bottoms[index] = y
    return [(tops[index], bottoms[index]) for index in range(len(events))]


def _first_of(last: Event, events: Sequence[Event], rows: Sequence[tuple[int, int]]) -> int:
    """The top of the first step of the same mount in the race."""
    raced = zip(events, rows, strict=True)
    return min(top for event, (top, _) in raced if event.raced and event.who == last.who)


def _texts(event: Event) -> tuple[Text, ...]:
    """The action, the observation, and the duration."""
    value = f" {event.seen}" if event.seen else ""
    words = event.description + (":" if value else "")
    lines = textwrap.wrap(words + value, LABEL_CHARACTERS) or [""]
    texts = [Text(line) for line in lines]
    if value and lines[-1].endswith(event.seen):
        texts[-1] = Text(lines[-1].removesuffix(event.seen), event.seen)
    took = f"{event.attempts:,} times in " if event.attempts else ""
    took += time_of(event.ended_us - event.began_us)
    return (*texts, Text(took, faint=True))


def _bar(event: Event, top: int, bottom: int, lanes: _Lanes) -> Bar:
    assert event.who is not None
    return Bar(
        x=lanes.xs[event.who],
        top=top,
        bottom=bottom,
        label_x=lanes.label_x(event.who),
        label_left=event.who < lanes.left,
        texts=_texts(event),
        measured=bool(event.attempts),
    )


def _absences(
    events: Sequence[Event], rows: Sequence[tuple[int, int]], lanes: _Lanes
) -> Iterator[Absence]:
    """Yield the offline intervals: from the end of a disconnect step to the start of the reconnect
    step."""
    left: dict[int | None, int] = {}
    for event, (top, bottom) in zip(events, rows, strict=True):
        if event.description in _LEAVES:
            left[event.who] = bottom
        elif event.description == _RETURNS and event.who in left:
            assert event.who is not None
            yield Absence(lanes.xs[event.who], left.pop(event.who), top)


def _moments(events: Sequence[Event], rows: Sequence[tuple[int, int]]) -> tuple[Moment, ...]:
    """The start of each step, where there is space for it."""
    found: list[Moment] = []
    start_us = min((event.began_us for event in events), default=0)
    for top, at_us in sorted(
        (top, event.began_us) for event, (top, _) in zip(events, rows, strict=True)
    ):
        if not found or top - found[-1].y >= LINE:
            found.append(Moment(top, time_of(at_us - start_us)))
    return tuple(found)


def _bands(events: Sequence[Event], rows: Sequence[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    raced = [row for event, row in zip(events, rows, strict=True) if event.raced]
    if not raced:
        return ()
    return ((min(top for top, _ in raced) - BAND, max(end for _, end in raced) + GAP // 2),)


def width_of(mounts: int) -> int:
    """Return the width of a diagram with the given number of mounts."""
    return _lanes(mounts).width
