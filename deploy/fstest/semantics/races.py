"""Varies the timing of a race, and decides whether its runs have exercised it. Does no I/O."""

from collections.abc import Mapping, Sequence
from itertools import combinations, groupby
from statistics import median

from .model import LitmusResult, LitmusRun

DELAYS = (0, 1.25, 0.5, 0.9, 0.1, 0.75, 0.25, 2)
"""The delays of one mount, as multiples of the time that the slowest other mount needs. The mount
thus starts with, during and after the others, at any speed of the machine."""


def delays_ms(number: int, took_ms: Mapping[int, Sequence[float]]) -> dict[int, float]:
    """How long each mount waits in run ``number``; they are delayed in turn. ``took_ms``: for each
    mount of the race, the durations of its steps in the earlier runs."""
    turn, place = divmod(number, len(took_ms))
    late = sorted(took_ms)[place]
    others_ms = [median(times) for who, times in took_ms.items() if who != late and times]
    delay_ms = DELAYS[turn % len(DELAYS)] * max(others_ms, default=0)
    return {who: delay_ms if who == late else 0 for who in took_ms}


def is_exercised(result: LitmusResult) -> bool:
    """False if the mounts of a race never ran at the same time, or if every run had the test's
    inconclusive outcome although the mode allows another one."""
    if result.counts.keys() == {result.test.inconclusive} != result.guarantee.allowed:
        return False
    raced = [run for run in result.runs if any(event.raced for event in run.events)]
    return not raced or any(map(_overlaps, raced))


def _overlaps(run: LitmusRun) -> bool:
    for is_race, events in groupby(run.events, lambda event: event.raced):
        times: dict[int | None, list[int]] = {}
        for event in events if is_race else ():
            times.setdefault(event.who, []).extend((event.began_us, event.ended_us))
        if any(a[0] < b[-1] and b[0] < a[-1] for a, b in combinations(times.values(), 2)):
            return True
    return False
