"""The steps of an upload keep a link of 1 Mbit/s busy and stay short, at any round trip."""

from types import SimpleNamespace

import pytest
import trio
from tidefs.client.coda.reintegration import resuming
from tidefs.fs.round_trip import RoundTrip
from tidefs.tests.client.conftest import TrioClock

BYTES_PER_MS = 125


@pytest.mark.parametrize("round_trip_ms", [20, 600, 1_500])
async def test_steps_outweigh_their_round_trips(autojump_clock, round_trip_ms):
    round_trip = RoundTrip()
    core = SimpleNamespace(clock=TrioClock(), meta=SimpleNamespace(round_trip=lambda: round_trip))
    limits = resuming.STEP_FIRST_BYTES, resuming.STEP_MAX_BYTES, resuming.STEP_MS
    size = resuming.StepSize(core, *limits, round_trips=3, is_bulk=True)
    for _ in range(30):
        round_trip.measured(round_trip_ms)
        with size.step(size.bytes):
            await trio.sleep((3 * round_trip_ms + size.bytes / BYTES_PER_MS) / 1000)
    expected_bytes = max(resuming.STEP_MS, 6 * round_trip_ms) * BYTES_PER_MS
    assert size.bytes == pytest.approx(expected_bytes, rel=0.1)
