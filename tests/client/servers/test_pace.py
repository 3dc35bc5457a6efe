"""The window fills a link of 1 Mbit/s, and keeps its queue short. All times are simulated."""

import pytest
import trio
from tidefs.client.servers.pace import Pace
from tidefs.fs.limits import MIB, ROUND_TRIP_MAX_MS
from tidefs.tests.sim.ports import SimulatedClock

BYTES_PER_S = 125_000


@pytest.mark.parametrize("round_trip_ms", [20, 150, 600, 1_500, ROUND_TRIP_MAX_MS])
async def test_a_transfer_uses_most_of_the_link(round_trip_ms, autojump_clock):
    free_s = queue_max_s = 0.0

    async def move(start, end):
        nonlocal free_s, queue_max_s
        free_s = max(free_s, trio.current_time()) + (end - start) / BYTES_PER_S
        queue_max_s = max(queue_max_s, free_s - trio.current_time())
        await trio.sleep_until(free_s + round_trip_ms / 1000)

    await Pace(SimulatedClock()).transfer(8 * MIB, move)
    assert 8 * MIB / trio.current_time() > 0.7 * BYTES_PER_S
    assert queue_max_s < 1
