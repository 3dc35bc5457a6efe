"""The write window on links of several rates, in virtual time."""

from functools import partial

import pytest
import trio
from tidefs.client.servers.pace import IDLE_MS
from tidefs.client.servers.write_window import WriteWindow
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import (
    GIB,
    KIB,
    MIB,
    PUSHES_IN_FLIGHT_MAX,
    PUSHES_IN_FLIGHT_MIN,
    WRITE_WINDOW_MAX_BYTES,
    WRITE_WINDOW_MIN_BYTES,
)
from tidefs.tests.sim.harness.ports import SimulatedClock


class Link:
    """One queue, with a round trip of 100 ms."""

    def __init__(self, bytes_per_s):
        self.bytes_per_s = bytes_per_s
        self.window = WriteWindow(SimulatedClock(), lambda: 100)
        self._queue = trio.StrictFIFOLock()
        self._in_flight = self._most = 0

    async def _send(self, length):
        self._in_flight += 1
        self._most = max(self._most, self._in_flight)
        async with self._queue:
            await trio.sleep(length / self.bytes_per_s)
        await trio.sleep(0.1)
        self._in_flight -= 1

    async def most_in_flight(self, count, length):
        self._most = 0
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(self.window.push, length, partial(self._send, length))
        return self._most


@pytest.mark.parametrize(
    ("bytes_per_s", "length", "most", "backlog_bytes"),
    [
        (100 * KIB, 100 * KIB, PUSHES_IN_FLIGHT_MIN, WRITE_WINDOW_MIN_BYTES),
        (7 * MIB, 4 * MIB, 2, WRITE_WINDOW_MIN_BYTES),
        (GIB, 100 * KIB, PUSHES_IN_FLIGHT_MAX, WRITE_WINDOW_MAX_BYTES),
        (GIB, 4 * MIB, 8, WRITE_WINDOW_MAX_BYTES),
    ],
)
async def test_the_window_follows_the_rate(
    bytes_per_s, length, most, backlog_bytes, autojump_clock
):
    link = Link(bytes_per_s)
    assert await link.most_in_flight(400, length) == most
    assert link.window.backlog_bytes == backlog_bytes


@pytest.mark.parametrize("event", ["pause", "slowdown", "failure"])
async def test_a_wide_window_closes(event, autojump_clock):
    async def fail():
        raise TideError(Code.REPLICA_FAILED, "injected")

    link = Link(GIB)
    await link.most_in_flight(50, MIB)
    assert link.window.backlog_bytes == WRITE_WINDOW_MAX_BYTES
    link.bytes_per_s = MIB
    if event == "pause":
        await trio.sleep(IDLE_MS / 1000 + 1)
    elif event == "slowdown":
        await link.most_in_flight(1, MIB)
    else:
        with pytest.raises(TideError):
            await link.window.push(MIB, fail)
    assert link.window.backlog_bytes == WRITE_WINDOW_MIN_BYTES
    assert await link.most_in_flight(50, 100 * KIB) == PUSHES_IN_FLIGHT_MIN
