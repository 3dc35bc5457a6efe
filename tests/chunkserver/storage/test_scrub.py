"""The scrub continues after a restart, keeps its period, and yields to clients."""

from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.chunkserver.storage import scrub as scrub_module
from tidefs.chunkserver.storage.chunk_format import DATA_START, chunk_path
from tidefs.chunkserver.storage.scrub import SCRUB, Scrub
from tidefs.tests.chunkserver.disks_bench import in_virtual_time
from tidefs.tests.chunkserver.store_bench import Bench, write
from tidefs.tests.sim.harness.ports import SimulatedClock

CHUNKS = 60
IDLE_PASS_S = CHUNKS * scrub_module.CHUNK_COST_BYTES / scrub_module.IDLE_BYTES_PER_S


async def filled():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        for handle in range(1, CHUNKS + 1):
            store.create(handle, 1)
            write(store, handle, 0, b"data")
    return bench


@asynccontextmanager
async def scrubbing(bench, bytes_per_s=None):
    """A store with its scrub, which are killed at the end."""
    async with bench.store("kill") as store, trio.open_nursery() as nursery:
        scrub = Scrub(store, bench.disk, SimulatedClock(), bytes_per_s)
        nursery.start_soon(scrub.run)
        await trio.sleep(0.01)
        yield store, scrub
        nursery.cancel_scope.cancel()


def test_a_server_that_restarts_within_each_pass_reaches_its_newest_chunk():
    async def main():
        bench = await filled()
        bench.disk.flip_bit(chunk_path(CHUNKS), DATA_START)
        for _ in range(4):
            async with scrubbing(bench) as (_, scrub):
                await trio.sleep(IDLE_PASS_S / 3)
        assert {damage.handle for damage in bench.damage} == {CHUNKS}
        async with scrubbing(bench) as (_, scrub):
            assert scrub.status("").age_ms is not None
        bench.disk.flip_bit(SCRUB, 0)
        async with scrubbing(bench) as (_, scrub):
            assert scrub.status("").age_ms is None

    in_virtual_time(main)


@pytest.mark.parametrize(
    ("period_s", "is_busy", "pass_s"),
    [(3600, False, IDLE_PASS_S), (3600, True, 8 * IDLE_PASS_S), (10, False, 5), (10, True, 8)],
)
def test_a_pass_yields_to_clients_but_ends_within_the_period(
    period_s, is_busy, pass_s, monkeypatch
):
    monkeypatch.setattr(scrub_module, "SCRUB_PERIOD_MS", period_s * 1000)

    async def main():
        async with scrubbing(await filled()) as (store, scrub):
            began_s = trio.current_time()
            while scrub.status("").age_ms is None:
                if is_busy:
                    store.read_nowait(1, 0, 1)
                await trio.sleep(0.05)
            assert trio.current_time() - began_s == pytest.approx(pass_s, rel=0.1)

    in_virtual_time(main)


def test_a_rate_that_is_too_low_makes_the_pass_overdue(monkeypatch):
    monkeypatch.setattr(scrub_module, "SCRUB_PERIOD_MS", 10_000)
    monkeypatch.setattr(scrub_module, "OVERDUE_AFTER_START_S", 20)

    async def main():
        bench = await filled()
        async with scrubbing(bench, scrub_module.CHUNK_COST_BYTES) as (_, scrub):
            await trio.sleep(15)
            assert not scrub.status("").is_overdue
            await trio.sleep(15.5)
            assert (scrub.status("").is_overdue, scrub.status("").percent) == (True, 50)
            await trio.sleep(31)
            assert not scrub.status("").is_overdue

    in_virtual_time(main)
