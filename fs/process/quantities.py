"""Sizes and durations in configuration files, options and output: ``64 MiB``, ``5s``."""

import re
from enum import Enum, auto

from ..errors import Code, TideError
from ..limits import GIB, KIB, MIB, TIB

SIZE_UNITS = {
    "": 1,
    "b": 1,
    "kib": KIB,
    "mib": MIB,
    "gib": GIB,
    "tib": TIB,
    "kb": 1000,
    "mb": 1000**2,
    "gb": 1000**3,
    "tb": 1000**4,
    "k": KIB,
    "m": MIB,
    "g": GIB,
    "t": TIB,
}
DURATION_UNITS_MS = {
    "ms": 1,
    "s": 1_000,
    "min": 60_000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
}

_UNIT_WORDS = "day hour minute second"
_SHOWN_UNITS_MS = DURATION_UNITS_MS | {
    word: DURATION_UNITS_MS[word[0]] for word in _UNIT_WORDS.split()
}

_QUANTITY = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([a-z]*)\s*", re.ASCII | re.IGNORECASE)


def parse_size(text: str) -> int:
    """Parse bytes: ``4096``, ``64 KiB``, ``1.5GiB``, ``10 GB`` (1000s), ``8k`` (1024s)."""
    return _parse(text, SIZE_UNITS, "a size, such as 64 MiB, 1.5 GiB or a number of bytes")


def parse_duration(text: str) -> int:
    """Parse milliseconds: ``250ms``, ``5s``, ``1.5 min``, ``2h``, ``7d``. The unit is
    required."""
    return _parse(text, DURATION_UNITS_MS, "a duration, such as 250ms, 5s, 1.5min, 2h or 7d")


def format_size(size_bytes: int) -> str:
    """Format with the largest binary unit that gives at least 1; below 10 with one decimal."""
    for unit, name in ((TIB, "TiB"), (GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")):
        if size_bytes >= unit:
            amount = size_bytes / unit
            whole = size_bytes % unit == 0 or amount >= 10
            return f"{amount:.0f} {name}" if whole else f"{amount:.1f} {name}"
    return f"{size_bytes} B"


class Precision(Enum):
    """Which unit ``format_duration`` chooses, and how it rounds."""

    ROUGH = auto()
    """A whole number of the first unit that the duration contains twice: ``90 minutes``."""
    EXACT = auto()
    """The first unit that leaves no remainder: ``1 hour``, ``61 minutes``."""
    FINE = auto()
    """The first unit that the duration contains, with decimals: ``0.04 ms``, ``2.4 s``."""


def format_duration(
    time_ms: float,
    units: str = _UNIT_WORDS,
    precision: Precision = Precision.ROUGH,
    *,
    compact: bool = False,
) -> str:
    """Format a duration in one of ``units``, such as ``"h min s"``, or in the last if none suits.
    Words get a plural. ``compact``: as an option takes it, such as ``1500ms``."""
    at_least = 2 if precision is Precision.ROUGH else 1
    for unit in units.split():
        amount = time_ms / _SHOWN_UNITS_MS[unit]
        if amount.is_integer() if precision is Precision.EXACT else round(amount, 3) >= at_least:
            break
    decimals = 0
    if precision is Precision.FINE:
        decimals = 1 if unit != "ms" else 2 if amount < 1 else 1 if amount < 10 else 0
    if compact:
        return f"{amount:.{decimals}f}{unit}"
    number = f"{amount:,.{decimals}f}"
    return f"{number} {unit}" if unit in DURATION_UNITS_MS or number == "1" else f"{number} {unit}s"


def format_clock(seconds: float, *, with_hours: bool = False) -> str:
    """Format a duration as M:SS, or H:MM:SS."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours or with_hours else f"{minutes}:{rest:02}"


def _parse(text: str, units: dict[str, int], expected: str) -> int:
    found = _QUANTITY.fullmatch(text)
    unit = units.get(found[2].lower()) if found else None
    if found is None or unit is None:
        raise TideError(Code.INVALID, f"{text!r} is not {expected}")
    whole, _, fraction = found[1].partition(".")
    parts: int = 10 ** len(fraction)
    return int(whole) * unit + int(fraction or "0") * unit // parts
