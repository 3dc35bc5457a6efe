"""The bound on staleness of docs/spec/offline.md, after a comparison of the cache has failed."""

import random

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.client.coda.disconnected.revalidation import Revalidation
from tidefs.fs.errors import Code, TideError

from ..harness.network import SimulatedStream
from .slow_laptop import Laptop, put, run, until

__all__ = ["run"]

STALE_MAX_S = 10
COMPARISON_MAX_S = 2
SLOW_BYTES_PER_S = 12_500
"""100 kbit/s."""
BACKLOG = [random.Random(number).randbytes(40_000) for number in range(16)]
"""About a minute of work for that link, in files too small for a background upload."""
NOTE = (b"shared", b"note")
NEWS = (b"shared", b"news")


def is_to_a_chunkserver(stream: SimulatedStream) -> bool:
    return stream.peer.host.startswith("s")


async def cache_the_note(laptop: Laptop) -> None:
    await laptop.office.mkdir(NOTE[:1], 0o755)
    await put(laptop.office, b"old", NOTE)
    assert await view(laptop) == (b"old", [b"note"])


async def change_the_note(laptop: Laptop) -> None:
    await put(laptop.office, b"new", NOTE, exclusive=False)
    await laptop.office.mkdir(NEWS, 0o755)


async def view(laptop: Laptop) -> tuple[bytes, list[bytes]]:
    names = sorted(entry.name for entry in await laptop.user.entries(NOTE[:1]))
    return (await laptop.user.read_all(NOTE))[1], names


@pytest.mark.parametrize("phase", [ConnectionPhase.WEAK, ConnectionPhase.SENDING])
def test_a_change_appears_in_time_after_an_outage_has_interrupted_a_comparison(run, phase):
    async def scene(laptop: Laptop) -> None:
        connectivity = laptop.servers.connectivity
        await cache_the_note(laptop)
        laptop.order(Order.DISCONNECT)
        await trio.sleep(30)  # the leases end
        for number, content in enumerate(BACKLOG):
            await put(laptop.user, content, (b"offline-%d" % number,))
        laptop.bytes_per_s = SLOW_BYTES_PER_S
        laptop.shapes = is_to_a_chunkserver  # or the probes queue, and the link counts as weak
        laptop.order(Order.WEAK)
        await until(lambda: connectivity.phase is ConnectionPhase.WEAK)
        await trio.sleep(STALE_MAX_S - 2)
        laptop.cut()  # the first comparison begins before the mount notices
        await until(lambda: connectivity.phase is ConnectionPhase.DISCONNECTED)
        await change_the_note(laptop)

        laptop.order(Order.WEAK if phase is ConnectionPhase.WEAK else Order.NONE)
        laptop.mend()
        await until(lambda: connectivity.phase is phase)
        await trio.sleep(STALE_MAX_S + COMPARISON_MAX_S)
        assert connectivity.phase is phase
        assert await view(laptop) == (b"new", [b"news", b"note"])
        laptop.order(Order.NONE)

    run(scene)


def test_a_comparison_that_always_fails_is_repeated_soon_and_then_rarely(run, monkeypatch):
    attempts_s: list[float] = []

    async def fail(self: Revalidation, inodes: list[int]) -> None:
        attempts_s.append(trio.current_time())
        raise TideError(Code.DEVICE_ERROR, "injected")

    async def scene(laptop: Laptop) -> None:
        await cache_the_note(laptop)
        with monkeypatch.context() as patch:
            patch.setattr(Revalidation, "_attributes", fail)
            laptop.order(Order.WEAK)
            await until(lambda: len(attempts_s) == 8)
        assert attempts_s[1] - attempts_s[0] <= 1
        assert attempts_s[-1] - attempts_s[-2] == pytest.approx(STALE_MAX_S, abs=0.6)
        laptop.order(Order.NONE)

    run(scene)
