"""The results for a terminal: an overview that fits 80 columns and 24 lines, a table of at most
100 columns, and the steps of a run. Does no I/O."""

import textwrap
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

from ....fs.escapes import on_one_line
from ..pages.tables import Values, aligned, folded
from .formatting import (
    ALLOWED,
    FORBIDDEN,
    OBSERVED,
    UNKNOWN,
    complaint,
    expected,
    number_of,
    observed,
    staleness,
    time_of,
    trips_of,
    verdict,
)
from .guarantees import STRICT
from .model import BLOCKED, NOT_EXERCISED, UNSUPPORTED, ExecutedStep, Litmus, LitmusResult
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
_STRONG = "ok"
_WEAK = "~"
_FORBIDDEN = "NO"
_OTHER_SIGNS = {BLOCKED: "bl", UNSUPPORTED: "us", NOT_EXERCISED: "?", OBSERVED: "."}
_SIGNS = {ALLOWED: _STRONG, FORBIDDEN: _FORBIDDEN, **_OTHER_SIGNS}


def summary(results: Sequence[LitmusResult]) -> Iterator[str]:
    """The table, and a sentence for each result that is forbidden or undecided."""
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
    undecided = [
        result for result in results if verdict(result) in (BLOCKED, UNSUPPORTED, NOT_EXERCISED)
    ]
    for result in undecided:
        yield on_one_line(f"{verdict(result).upper()}: {result.mode}, {result.test.name}")
    verdicts = {verdict(result) for result in results if not result.skipped}
    if not verdicts:
        yield "no test has run"
    elif verdicts == {ALLOWED}:
        yield "every outcome that was seen is allowed"
    elif not wrong:
        yield "no forbidden outcome was seen"


def steps(result: LitmusResult) -> Iterator[str]:
    """The steps of the most significant run: time, mount, action, observation."""
    run = result.representative
    yield on_one_line(
        f"{result.test.name}, {result.mode}: {result.skipped or (run and run.outcome)}"
    )
    for event in run.events if run else ():
        who = "" if event.who is None else f"{NAMES[event.who]} "
        seen = f": {event.seen}" if event.seen else ""
        line = f"  {time_of(event.began_us):>9} {_raced(event)}{who}{event.description}{seen}"
        took = [time_of(event.ended_us - event.began_us), trips_of(event)]
        yield from textwrap.wrap(
            f"{on_one_line(line)} ({', '.join(filter(None, took))})",
            WIDTH,
            subsequent_indent=" " * 14,
        )


def _raced(event: ExecutedStep) -> str:
    """Marks the steps of a race."""
    return "| " if event.raced else ""


def _cells(result: LitmusResult) -> list[str]:
    if result.skipped:
        return [result.mode, UNKNOWN, expected(result), result.skipped, UNKNOWN, UNKNOWN]
    sign = _SIGNS[verdict(result)]
    counts = [staleness(result), number_of(result.trips)]
    return [result.mode, sign, expected(result), observed(result), *counts]


def _row(cells: Sequence[str]) -> Iterator[str]:
    widths = [width for _, width in _COLUMNS]
    cells = [Values(on_one_line(cell)) for cell in cells]
    return map(str.rstrip, aligned(folded(cells, widths, at_hyphens=True), "  ", widths))


ROWS_MAX = 16
"""With more tests, the table has two halves side by side, and the modes are abbreviated."""

_SHORT = 2
_LEGEND = (
    f"{_STRONG:2} allowed, and also allowed in mode {STRICT}   {_FORBIDDEN} a forbidden outcome",
    f"{_WEAK:2} allowed, but weaker than mode {STRICT}       {UNKNOWN:2} not run in this mode",
)


def overview(results: Sequence[LitmusResult]) -> Iterator[str]:
    """The table and its legend. ``results`` are in the order of the tests."""
    tests = list(dict.fromkeys(result.test.name for result in results))
    modes = list(dict.fromkeys(result.mode for result in results))
    signs = {(result.test.name, result.mode): _sign(result) for result in results}
    if len(tests) <= ROWS_MAX:
        yield from (line.rstrip() for line in _block(tests, {mode: mode for mode in modes}, signs))
        yield ""
    else:
        headings = {mode: mode[:_SHORT] for mode in modes}
        middle = (len(tests) + 1) // 2
        halves = (_block(half, headings, signs) for half in (tests[:middle], tests[middle:]))
        for left, right in zip_longest(*halves, fillvalue=""):
            yield f"{left}  |  {right}".rstrip()
        yield ""
        yield "modes: " + ", ".join(f"{short} = {mode}" for mode, short in headings.items())
    yield from _LEGEND
    if used := [
        f"{sign:2} {kind}" for kind, sign in _OTHER_SIGNS.items() if sign in signs.values()
    ]:
        yield "   ".join(used)


def _block(
    tests: Sequence[str], headings: Mapping[str, str], signs: Mapping[tuple[str, str], str]
) -> list[str]:
    """A heading and one row for each test, all of the same length."""
    rows = [["TEST", *headings.values()]]
    rows += [
        [on_one_line(test), *(signs.get((test, mode), UNKNOWN) for mode in headings)]
        for test in tests
    ]
    return aligned(rows, " ")


def _sign(result: LitmusResult) -> str:
    if result.skipped:
        return UNKNOWN
    if (kind := verdict(result)) != ALLOWED:
        return _SIGNS[kind]
    return _WEAK if is_weaker(result) else _STRONG


def is_weaker(result: LitmusResult) -> bool:
    """Whether an outcome has occurred that mode ``strict`` does not allow."""
    return not result.counts.keys() <= _strong_outcomes(result.test)


def _strong_outcomes(test: Litmus) -> frozenset[str]:
    """The outcomes that mode ``strict`` allows; for an offline test, that of a local disk."""
    strict = test.guarantees.get(STRICT)
    return (
        frozenset(outcome.name for outcome in test.outcomes[:1])
        if strict is None
        else strict.allowed
    )
