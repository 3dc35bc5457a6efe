"""The results for a terminal: a table of at most 100 columns, and the steps of a run. Pure."""

import textwrap
from collections.abc import Iterator, Sequence

from ..pages.tables import aligned, folded
from .formatting import (
    UNKNOWN,
    complaint,
    expected,
    number_of,
    observed,
    staleness,
    time_of,
    trips_of,
)
from .model import Event, Result
from .steps import NAMES

WIDTH = 100
_COLUMNS = (
    ("TEST", 22),
    ("MODE", 8),
    ("", 2),
    ("ALLOWED", 22),
    ("OBSERVED", 19),
    ("STALE", 10),
    ("TRIPS", 5),
)
assert sum(width for _, width in _COLUMNS) + 2 * (len(_COLUMNS) - 1) <= WIDTH


def summary(results: Sequence[Result]) -> Iterator[str]:
    """The table, and a sentence for each forbidden outcome."""
    yield from _row([name for name, _ in _COLUMNS])
    previous_name = ""
    for result in results:
        name = result.test.name
        yield from _row(["" if name == previous_name else name, *_cells(result)])
        previous_name = name
    wrong = [result for result in results if result.forbidden]
    yield ""
    for result in wrong:
        yield from textwrap.wrap(f"FORBIDDEN: {complaint(result)}", WIDTH)
    if not wrong:
        yield "every outcome that was seen is allowed"


def steps(result: Result) -> Iterator[str]:
    """The steps of the most significant run: time, mount, action, observation."""
    run = result.representative
    yield f"{result.test.name}, {result.mode}: {result.skipped or (run and run.outcome)}"
    for event in run.events if run else ():
        who = "servers" if event.who is None else NAMES[event.who]
        seen = f": {event.seen}" if event.seen else ""
        line = f"  {time_of(event.began_us):>9} {who} {_raced(event)}{event.description}{seen}"
        took = [time_of(event.ended_us - event.began_us), trips_of(event)]
        yield from textwrap.wrap(
            f"{line} ({', '.join(filter(None, took))})", WIDTH, subsequent_indent=" " * 14
        )


def _raced(event: Event) -> str:
    """Marks the steps of a race."""
    return "| " if event.raced else ""


def _cells(result: Result) -> list[str]:
    if result.skipped:
        return [result.mode, UNKNOWN, expected(result), result.skipped, UNKNOWN, UNKNOWN]
    sign = "NO" if result.forbidden else "ok"
    counts = [staleness(result), number_of(result.trips)]
    return [result.mode, sign, expected(result), observed(result), *counts]


def _row(cells: Sequence[str]) -> Iterator[str]:
    widths = [width for _, width in _COLUMNS]
    return map(str.rstrip, aligned(folded(cells, widths, at_hyphens=True), "  ", widths))
