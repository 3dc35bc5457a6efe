"""The forms of a duration in output, and the units that are refused in input."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.process.quantities import (
    Precision,
    format_duration,
    parse_duration,
    parse_rate,
    parse_retention,
    parse_size,
)

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("time_ms", "expected"),
    [
        (0, "0 seconds"),
        (1_200, "1 second"),
        (1.5 * HOUR_MS, "90 minutes"),
        (2 * HOUR_MS - 5, "2 hours"),
        (24_000 * HOUR_MS, "1,000 days"),
    ],
)
def test_a_rough_duration_contains_its_unit_twice(time_ms, expected):
    assert format_duration(time_ms) == expected


def test_an_exact_duration_is_not_rounded():
    assert format_duration(HOUR_MS, precision=Precision.EXACT) == "1 hour"
    for text in ("2h", "61m", "90s", "1500ms"):
        shown = format_duration(parse_duration(text), "h m s ms", Precision.EXACT, compact=True)
        assert shown == text


def test_a_fine_duration_has_decimals():
    shown = [format_duration(ms, "s ms", Precision.FINE) for ms in (0.04, 3.14, 120, 999.6, 2_440)]
    assert shown == ["0.04 ms", "3.1 ms", "120 ms", "1.0 s", "2.4 s"]


@pytest.mark.parametrize(
    ("parse", "text", "spellings"),
    [
        (parse_duration, "1M", "1min or 30d"),
        (parse_retention, "2 M", "2min or 60d"),
        (parse_retention, "1m", "1min or 30d"),
        (parse_size, "8Gb", "8GB or 1GB"),
        (parse_size, "8Mib", "8MiB or 1MiB"),
        (parse_rate, "100Mb/s", "100MB or 12.5MB"),
        (parse_rate, "80kb", "80KB or 10KB"),
    ],
)
def test_an_ambiguous_unit_is_refused_with_both_spellings(parse, text, spellings):
    with pytest.raises(TideError, match=f"write {spellings}"):
        parse(text)
    for spelling in spellings.split(" or "):
        assert parse(spelling)


def test_only_zero_needs_no_unit():
    assert parse_duration("0") == parse_retention("0") == 0
    with pytest.raises(TideError, match="is not a duration"):
        parse_duration("30")
