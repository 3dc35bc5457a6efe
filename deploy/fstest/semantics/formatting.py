"""Times, counts and verdicts as text. Does no I/O."""

from html import escape

from ....fs.escapes import on_one_line
from .model import BLOCKED, FAILED, UNFORESEEN, UNSUPPORTED, ExecutedStep, LitmusResult

UNKNOWN = "-"
ALLOWED = "allowed"
FORBIDDEN = "forbidden"
OBSERVED = "observed"
"""The verdict on an experiment that expects no particular outcome."""
TIMES = "\N{MULTIPLICATION SIGN}"
_MS = 1_000
_S = 1_000_000


def escaped(text: str) -> str:
    """Text for HTML or SVG."""
    return escape(on_one_line(text))


def time_of(us: int) -> str:
    """``0.3 ms``, ``12 ms``, ``2.4 s``."""
    if us < 10 * _MS:
        return f"{us / _MS:.1f} ms"
    return f"{us / _MS:,.0f} ms" if us < 10 * _S else f"{us / _S:.1f} s"


def number_of(count: int | None) -> str:
    """A number, or ``-`` when it is unknown."""
    return UNKNOWN if count is None else f"{count:,}"


def staleness(result: LitmusResult) -> str:
    """The longest time that an old state was visible: ``0 ms``, ``> 8003 ms``; ``-``."""
    run = result.stalest
    if run is None or run.stale_us is None:
        return UNKNOWN
    return f"{'' if run.fresh else '> '}{run.stale_us / _MS:.0f} ms"


def trips_of(event: ExecutedStep) -> str:
    """``3 round trips``; empty when they are unknown or counted later."""
    if event.trips is None:
        return ""
    count = sum(event.trips.values())
    text = f"{count} round trip{'' if count == 1 else 's'}"
    return text if event.trips_of == 1 else f"{text} in all"


def observed(result: LitmusResult, times: str = "x") -> str:
    """``new x3, old x1``."""
    return on_one_line(", ".join(f"{name} {times}{count}" for name, count in result.counts.items()))


def allowed_outcomes(result: LitmusResult) -> list[str]:
    """The allowed outcomes, in the order of the test."""
    allowed = result.guarantee.allowed
    listed = [outcome.name for outcome in result.test.outcomes if outcome.name in allowed]
    return listed + sorted(allowed.difference(listed))


def expected(result: LitmusResult) -> str:
    """``new or old``; ``-`` without an expectation."""
    return " or ".join(allowed_outcomes(result)) or UNKNOWN


def verdict(result: LitmusResult) -> str:
    """The reason if the test was not run; otherwise ``forbidden``, ``blocked``, ``unsupported``,
    ``not exercised``, ``allowed`` or ``observed``, whichever applies first."""
    if result.skipped or result.forbidden:
        return result.skipped or FORBIDDEN
    unfinished = (name for name in (BLOCKED, UNSUPPORTED) if name in result.counts)
    return result.undecided or next(unfinished, ALLOWED if result.is_judged else OBSERVED)


def complaint(result: LitmusResult) -> str:
    """The forbidden outcomes as a sentence, with the observations if they were unforeseen."""
    seen = "; ".join(result.test.description(name) for name in result.forbidden)
    run = result.representative
    if run is not None and run.outcome in (UNFORESEEN, FAILED):
        seen += f" ({', '.join(f'{name}: {value}' for name, value in run.seen.items())})"
    return on_one_line(
        f"{result.mode}, {result.test.name}: {seen}. Guaranteed by {result.judge}:"
        f' "{result.guarantee.because}"'
    )
