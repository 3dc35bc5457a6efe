"""The window fills a link of 1 Mbit/s, and keeps its queue short. All times are simulated."""

import pytest
import trio
from tidefs.client.servers.pace import IDLE_MS, RETAINED_MS, WINDOW_FIRST_BYTES, Pace
from tidefs.fs.limits import MIB, ROUND_TRIP_MAX_MS
from tidefs.tests.sim.harness.ports import SimulatedClock

BYTES_PER_S = 125_000


class Link:
    def __init__(self, bytes_per_s, round_trip_ms):
        self._bytes_per_s, self._round_trip_s = bytes_per_s, round_trip_ms / 1000
        self._free_s = 0.0
        self.queues_s = []

    async def move(self, start, end):
        self._free_s = max(self._free_s, trio.current_time()) + (end - start) / self._bytes_per_s
        self.queues_s.append(self._free_s - trio.current_time())
        await trio.sleep_until(self._free_s + self._round_trip_s)

    async def seconds_for(self, pace, length):
        began_s = trio.current_time()
        await pace.transfer(length, self.move)
        return trio.current_time() - began_s


async def paused(link, pause_ms):
    pace = Pace(SimulatedClock())
    await pace.transfer(8 * MIB, link.move)
    await trio.sleep(pause_ms / 1000 + 1)
    return pace


@pytest.mark.parametrize("round_trip_ms", [20, 150, 600, 1_500, ROUND_TRIP_MAX_MS])
async def test_a_transfer_uses_most_of_the_link(round_trip_ms, autojump_clock):
    link = Link(BYTES_PER_S, round_trip_ms)
    assert 8 * MIB / await link.seconds_for(Pace(SimulatedClock()), 8 * MIB) > 0.7 * BYTES_PER_S
    assert max(link.queues_s) < 1


async def test_a_short_pause_retains_a_part_of_the_window(autojump_clock):
    link = Link(100 * MIB, 100)
    assert await link.seconds_for(await paused(link, IDLE_MS), MIB // 4) < 0.2
    assert (await paused(link, RETAINED_MS)).window_bytes == WINDOW_FIRST_BYTES
    assert (await paused(Link(BYTES_PER_S, 20), IDLE_MS)).window_bytes == WINDOW_FIRST_BYTES


@pytest.mark.parametrize("round_trip_ms", [20, 600, 1_500])
async def test_a_link_that_changed_during_a_pause_is_measured_again(round_trip_ms, autojump_clock):
    pace, link = await paused(Link(100 * MIB, 1), IDLE_MS), Link(BYTES_PER_S, round_trip_ms)
    assert 8 * MIB / await link.seconds_for(pace, 8 * MIB) > 0.7 * BYTES_PER_S
    assert max(link.queues_s) < 2.2
    assert max(link.queues_s[-20:]) < 1
