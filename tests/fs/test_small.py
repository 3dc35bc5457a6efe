"""The small helpers: quantities, back-off, logging."""

import logging

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tidefs.fs import log
from tidefs.fs.errors import Code, TideError
from tidefs.fs.process.quantities import format_size, parse_duration, parse_size
from tidefs.fs.rpc.backoff import Backoff, exact_delay


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    {
        "0": 0,
        "4096": 4096,
        "64 MiB": 64 << 20,
        "1.5GiB": 3 << 29,
        "10 GB": 10**10,
        "8k": 8192,
        " 2 TIB ": 2 << 40,
        "7 B": 7,
        "0.1 kB": 100,
    }.items(),
)
def test_sizes(text, size_bytes):
    assert parse_size(text) == size_bytes


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [("250ms", 250), ("5s", 5000), ("1.5 min", 90_000), ("2h", 7_200_000), ("1m", 60_000)],
)
def test_durations(text, duration_ms):
    assert parse_duration(text) == duration_ms


@pytest.mark.parametrize("text", ["", "x", "-1", "5 parsecs", "1e3", "1.MiB", "٣", "5 5", "1.5.5k"])
def test_invalid_quantities_are_rejected(text):
    with pytest.raises(TideError, match="is not a size"):
        parse_size(text)
    with pytest.raises(TideError, match="is not a duration"):
        parse_duration(text)


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    {
        0: "0 B",
        1023: "1023 B",
        1024: "1 KiB",
        1536: "1.5 KiB",
        64 << 20: "64 MiB",
        5 << 40: "5 TiB",
        123 << 29: "62 GiB",
    }.items(),
)
def test_format_size(size_bytes, text):
    assert format_size(size_bytes) == text


class Drawn:
    """A source of randomness that returns a fixed fraction of the range."""

    def __init__(self, fraction):
        self.fraction = fraction

    def bytes(self, count):
        return bytes(count)

    def below(self, limit):
        return int((limit - 1) * self.fraction)


@given(st.floats(0, 1))
def test_backoff_doubles_to_its_limit_and_resets(fraction):
    backoff = Backoff(Drawn(fraction), first_ms=10, max_ms=100)
    for bound_ms in (10, 20, 40, 80, 100, 100):
        assert bound_ms / 2 <= backoff.next_ms() <= bound_ms
    assert backoff.next_ms(at_least_ms=500) == 500
    backoff.reset()
    assert backoff.next_ms() <= 10


def test_backoff_doubles_only_after_its_steady_delays():
    backoff = Backoff(Drawn(0), first_ms=10, max_ms=100, steady=2)
    assert [backoff.next_ms() for _ in range(5)] == [10, 10, 10, 20, 40]


def test_an_exact_delay_grows_by_its_factor_to_its_limit():
    assert [exact_delay(steps, 4, 100, 1.25) for steps in (0, 1, 2, 10**9)] == [4, 5, 6.25, 100]


def test_a_record_is_one_line(capsys):
    root = logging.getLogger()
    before, level = list(root.handlers), root.level
    try:
        log.set_up("info")
        logging.getLogger("tidefs.x").debug("unseen")
        logging.getLogger("tidefs.x").info("two\nlines")
        try:
            raise ValueError("why")
        except ValueError:
            logging.getLogger("tidefs.x").exception("it failed")
    finally:
        root.handlers[:] = before
        root.setLevel(level)
    lines = capsys.readouterr().err.splitlines()
    assert lines[0].startswith("2")
    assert lines[0].endswith("INFO    tidefs.x: two")
    assert lines[1] == "    lines"
    assert [line for line in lines if not line.startswith(" ")] == [lines[0], lines[2]]
    assert lines[-1] == "    ValueError: why"


def test_a_log_level_that_does_not_exist():
    with pytest.raises(TideError, match="'loud' is not a log level"):
        log.set_up("loud")


def test_a_warning_is_logged_once_until_recovery(caplog):
    caplog.set_level("INFO")
    once = log.WarningLimiter(logging.getLogger("x"))
    for _ in range(3):
        once.warn("a", "%s is down", "a")
        once.warn("b", "b is down")
    once.recovered("a", "a is back")
    once.recovered("a", "a is back")
    once.warn("a", "%s is down", "a")
    assert caplog.messages == ["a is down", "b is down", "a is back", "a is down"]


def test_in_use_adds_no_unrelated_cause():
    assert str(TideError(Code.IN_USE, "chunk-1 still runs")) == "chunk-1 still runs"
    assert "volume" not in str(TideError(Code.IN_USE))
