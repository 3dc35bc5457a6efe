"""The steps of a violation as a timeline, with one lane for each mount and kind of fault.

Calls of microseconds can lie seconds apart. The axis therefore preserves only the order of events.
"""

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise

from ..model import Fault, Step
from .markup import as_text, labelled
from .style import colour_of
from .summary import AROUND_S

BUSY_WIDTH, IDLE_WIDTH = 4, 1
"""The relative distance between two events with and without a call in progress."""


def _end_s(event: Step | Fault) -> float:
    return math.inf if event.ended_s is None else event.ended_s


class _Axis:
    """Maps times to percentages of the width."""

    def __init__(self, steps: Sequence[Step]) -> None:
        moments = {one for step in steps for one in (step.began_s, step.ended_s) if one is not None}
        self._moments = [min(moments) - AROUND_S, *sorted(moments), max(moments) + AROUND_S]
        self._offsets = [0]
        for moment_s in self._moments[:-1]:
            is_busy = any(step.began_s <= moment_s < _end_s(step) for step in steps)
            self._offsets.append(self._offsets[-1] + (BUSY_WIDTH if is_busy else IDLE_WIDTH))

    def _percent(self, moment_s: float) -> float:
        moments, offsets = self._moments, self._offsets
        if moment_s >= moments[-1]:
            return 100
        at = max(0, bisect_right(moments, moment_s) - 1)
        fraction = max(0, moment_s - moments[at]) / (moments[at + 1] - moments[at])
        return 100 * (offsets[at] + fraction * (offsets[at + 1] - offsets[at])) / offsets[-1]

    def placement(self, event: Step | Fault) -> str:
        """The CSS that places the bar of an event."""
        left, right = min(self._percent(event.began_s), 99), self._percent(_end_s(event))
        return f"left:{left:.2f}%;width:{max(0, right - left):.2f}%"


def timeline(steps: Sequence[Step], faults: Sequence[Fault]) -> Iterator[str]:
    """The figure. ``steps`` must not be empty."""
    axis = _Axis(steps)
    yield '<figure class="timeline">'
    for mount in sorted({step.mount for step in steps}):
        own = [(number, step) for number, step in enumerate(steps, 1) if step.mount == mount]
        own.sort(key=lambda entry: entry[1].began_s)
        bars = [_step_bar(axis, number, step) for number, step in own]
        overlap = any(_end_s(one) > other.began_s for (_, one), (_, other) in pairwise(own))
        yield _lane(f"<b>{as_text(mount)}</b>", bars if overlap else ["".join(bars)])
    for kind in sorted({fault.kind for fault in faults}):
        bars = [_fault_bar(axis, fault) for fault in faults if fault.kind == kind]
        yield _lane(as_text(kind), ["".join(bars)])
    has_open = any(step.ended_s is None for step in steps)
    yield (
        "<figcaption>Each bar is an operation, from its call to its return. Time goes to the right,"
        f" in order but not to scale.{' A pointed bar never returned.' * has_open}"
        "</figcaption></figure>"
    )


def _lane(label: str, tracks: Sequence[str]) -> str:
    content = "".join(f'<div class="track">{track}</div>' for track in tracks)
    return labelled(label, f"<div>{content}</div>", "steps")


def _step_bar(axis: _Axis, number: int, step: Step) -> str:
    what = as_text(step.what)
    result = f" \N{RIGHTWARDS ARROW} {as_text(step.result)}" * bool(step.result)
    kind = "bar" + " open" * (step.ended_s is None) + " failed" * bool(step.error)
    return (
        f'<div class="{kind}" style="{axis.placement(step)}" title="{what}{result}">'
        f"<b>{number}</b><span>{what}</span><span>{result}</span></div>"
    )


def _fault_bar(axis: _Axis, fault: Fault) -> str:
    return (
        f'<div class="bar fault" title="{as_text(fault.description)}"'
        f' style="{axis.placement(fault)};background:{colour_of(fault.kind)}"></div>'
    )
