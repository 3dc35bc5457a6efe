"""Recovery gives no new checksum to a synced block, also if an unsynced write has changed it."""

import pytest
from tidefs.chunkserver.storage.chunk_format import DATA_START, chunk_path
from tidefs.fs.errors import Code
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, refused_later, write
from tidefs.tests.sim.harness import determinism

pytestmark = pytest.mark.usefixtures("small_journal_syncs")


@pytest.mark.parametrize(("offset", "length"), [(0, 1), (BLOCK // 2, 2 * BLOCK)])
def test_a_flipped_bit_is_detected_after_a_power_loss(offset, length):
    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store("crash") as store:
            store.create(5, 1)
            write(store, 5, 0, b"a" * 2 * BLOCK)
            await store.sync(5)
            synced = store.journal.synced
            write(store, 5, offset, b"b" * length)
            await store.journal.wait_synced(synced + 1)
            bench.disk.flip_bit(chunk_path(5), DATA_START + 100)
        async with bench.store() as store:
            assert await refused_later(content(store, 5)) is Code.BAD_CHECKSUM

    determinism.run(main, 0)
