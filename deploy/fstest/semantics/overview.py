"""A table of tests by modes that fits a terminal of 80 columns and 24 lines. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

from ..pages.tables import aligned
from .formatting import UNKNOWN
from .guarantees import STRICT
from .model import Litmus, Result

ROWS_MAX = 16
"""With more tests, the table has two halves side by side, and the modes are abbreviated."""

_STRONG, _WEAK, _FORBIDDEN = "ok", "~", "NO"
_SHORT = 2
_LEGEND = (
    f"{_STRONG:2} allowed, and also allowed in mode {STRICT}   {_FORBIDDEN} a forbidden outcome",
    f"{_WEAK:2} allowed, but weaker than mode {STRICT}       {UNKNOWN:2} not run in this mode",
)


def overview(results: Sequence[Result]) -> Iterator[str]:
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


def _block(
    tests: Sequence[str], headings: Mapping[str, str], signs: Mapping[tuple[str, str], str]
) -> list[str]:
    """A heading and one row for each test, all of the same length."""
    rows = [["TEST", *headings.values()]]
    rows += [[test, *(signs.get((test, mode), UNKNOWN) for mode in headings)] for test in tests]
    return aligned(rows, " ")


def _sign(result: Result) -> str:
    if result.skipped:
        return UNKNOWN
    if result.forbidden:
        return _FORBIDDEN
    return _STRONG if result.counts.keys() <= _strong_outcomes(result.test) else _WEAK


def _strong_outcomes(test: Litmus) -> frozenset[str]:
    """The outcomes that mode ``strict`` allows; for an offline test, that of a local disk."""
    strict = test.guarantees.get(STRICT)
    return frozenset({test.outcomes[0].name}) if strict is None else strict.allowed
