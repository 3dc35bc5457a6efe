"""A store syncs a stream while it arrives."""

import pytest
import trio
import trio.testing
from tidefs.chunkserver.storage.durability import EARLY_SYNC_BLOCKS
from tidefs.fs.limits import MIB
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, write
from tidefs.tests.depth import deep

EARLY_BYTES = EARLY_SYNC_BLOCKS * BLOCK


async def test_a_stream_is_durable_without_a_request_except_for_its_end():
    bench = Bench()
    data = bench.random.randbytes(MIB) * 18
    await bench.format()
    async with bench.store("crash") as store:
        store.create(1, 1)
        for offset in range(0, len(data), MIB):
            write(store, 1, offset, data[offset : offset + MIB])
            await trio.testing.wait_all_tasks_blocked()
        assert len(store.table.get(1).unsynced) * BLOCK == 2 * MIB
        await store.journal.wait_synced(store.journal.last)
    async with bench.store() as store:
        assert await content(store, 1, 0, 2 * EARLY_BYTES) == data[: 2 * EARLY_BYTES]


@pytest.mark.parametrize("seed", range(deep(3)))
async def test_a_sync_covers_the_writes_during_an_early_sync(seed, autojump_clock):
    bench = Bench(seed, latency_s=0.01)
    data = bench.random.randbytes(EARLY_BYTES + 3 * BLOCK)
    middle = EARLY_BYTES + 100
    await bench.format()
    async with bench.store("crash") as store:
        store.create(1, 1)
        write(store, 1, 0, data[:MIB])
        write(store, 1, MIB, data[MIB:middle])
        await trio.testing.wait_all_tasks_blocked()
        assert store.table.get(1).syncing
        write(store, 1, middle, data[middle:])
        await store.sync(1)
    async with bench.store() as store:
        assert await content(store, 1, 0, len(data)) == data
    assert not bench.damage
