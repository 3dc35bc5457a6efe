"""The estimate of the round trip, and the timeouts that follow it."""

from contextlib import suppress

import pytest
import trio
from tidefs.fs.ports.measuring import measured_timeout, observing, one_round_trip
from tidefs.fs.round_trip import RoundTrip


def after(samples_ms):
    round_trip = RoundTrip()
    for sample_ms in samples_ms:
        round_trip.measured(sample_ms)
    return round_trip


@pytest.mark.parametrize(
    ("samples_ms", "estimate_ms"),
    [
        pytest.param([], 0, id="not measured"),
        pytest.param([1, 30], 0, id="a fast network"),
        pytest.param([600], 900, id="the first measurement"),
        pytest.param([600] * 50, 600, id="a steady link"),
        pytest.param([0] * 50 + [1_600], 1_800, id="suddenly slow"),
        pytest.param([1, 9_000], 2_700, id="a stalled server"),
        pytest.param([1, 9_000, 1], 0, id="the end of a stall"),
    ],
)
def test_a_timeout_adds_the_estimate_for_each_round_trip(samples_ms, estimate_ms):
    assert after(samples_ms).timeout_ms(1_000, 3) == 1_000 + 3 * estimate_ms


@pytest.mark.parametrize(("reply_ms", "estimate_ms"), [(5_000, 900), (100, 150), (1, 0)])
def test_an_ordinary_reply_only_lowers_the_estimate(reply_ms, estimate_ms):
    round_trip = after([600])
    round_trip.at_most(reply_ms)
    assert round_trip.estimate_ms == estimate_ms


async def test_repeated_measurements_extend_a_timeout_once(autojump_clock):
    with measured_timeout(2_000, 3):
        for took_s in [1, 0] * 10:
            with one_round_trip():
                await trio.sleep(took_s)
    assert trio.current_time() == pytest.approx(2 + 3 * 1.5)


async def test_only_innermost_successful_steps_are_measured(autojump_clock):
    samples_ms = []
    with observing(samples_ms.append), one_round_trip():
        with suppress(OSError), one_round_trip():
            await trio.sleep(5)
            raise OSError
        with one_round_trip():
            await trio.sleep(1)
    assert samples_ms == [1_000]
