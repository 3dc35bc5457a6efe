"""A kill hides a failed write-back from the next process, which must notice the loss by itself."""

from contextlib import suppress

import pytest
from tidefs.chunkserver.storage import watermark
from tidefs.chunkserver.storage.chunk_format import chunk_path
from tidefs.chunkserver.storage.journal_format import segment_path
from tidefs.fs.errors import Code
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, refused_later, write
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness.crash_disk import Died

pytestmark = pytest.mark.usefixtures("small_journal_syncs")

OLD, NEW = b"o" * 2 * BLOCK, b"n" * 2 * BLOCK
WRITES = {"an overwrite": (0, segment_path(1)), "new blocks": (len(OLD), chunk_path(5))}
"""The offset of a write, and the file that gets its data."""


async def with_unsynced_write(offset):
    """A disk whose server was killed after it had acknowledged NEW."""
    bench = Bench()
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        write(store, 5, 0, OLD)
        await store.sync(5)
        await store.journal.wait_synced(write(store, 5, 0, b"o"))
        assert not write(store, 5, offset, NEW)
    return bench


@pytest.mark.parametrize("modulus", [watermark.MODULUS, 32])
@pytest.mark.parametrize("kind", WRITES)
async def test_a_lost_write_makes_the_replica_suspect(kind, modulus, monkeypatch):
    monkeypatch.setattr(watermark, "MODULUS", modulus)
    offset, path = WRITES[kind]
    bench = await with_unsynced_write(offset)
    assert bench.disk.fail_write_back(path)
    bench.disk.evict()
    async with bench.store() as store:
        assert store.entry(5).suspect
        assert not store.entry(5).all_synced
        assert await refused_later(store.sync(5, 1)) is Code.OUT_OF_ORDER
        assert await content(store, 5, 0, len(OLD)) == OLD


@pytest.mark.parametrize("kind", WRITES)
async def test_an_interrupted_recovery_does_not_forget_the_loss(kind):
    offset, path = WRITES[kind]
    for count in range(1, 8):
        bench = await with_unsynced_write(offset)
        bench.disk.fail_write_back(path)
        bench.disk.evict()
        bench.disk.die_after_writes(count, bench.faults)
        with suppress(Died, BaseExceptionGroup):
            async with bench.store("kill"):
                pass
        bench.disk.kill()
        async with bench.store() as store:
            assert store.entry(5).suspect


async def test_records_that_are_still_cached_survive_their_failed_write_back():
    bench = await with_unsynced_write(0)
    bench.disk.fail_write_back(segment_path(1))
    async with bench.store("crash") as store:
        assert not store.entry(5).suspect
    async with bench.store() as store:
        assert await content(store, 5) == NEW


@pytest.mark.parametrize("kind", WRITES)
async def test_a_running_server_never_returns_the_old_bytes(kind):
    offset, _ = WRITES[kind]
    bench = Bench()
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        write(store, 5, 0, OLD)
        await store.sync(5)
        write(store, 5, offset, NEW)
        await store.journal.wait_synced(store.journal.last)
        await store.checkpointer.apply_synced()
        assert bench.disk.fail_write_back(chunk_path(5))
        bench.disk.evict()
        assert await refused_later(content(store, 5, offset)) is Code.BAD_CHECKSUM
        assert bench.damage


@pytest.mark.parametrize("seed", range(deep(20)))
async def test_a_kill_alone_never_makes_a_replica_suspect(seed):
    """Not even in the middle of a write."""
    bench = Bench(seed)
    await bench.format()

    async def write_until_killed():
        async with bench.store("kill") as store:
            store.create(5, 1)
            bench.disk.die_after_writes(bench.random.randint(3, 30), bench.faults)
            while True:
                data = bench.random.randbytes(bench.random.choice((100, BLOCK, BLOCK + 100)))
                end = store.table.get(5).length
                write(store, 5, bench.random.choice((end, bench.random.randint(0, end))), data)
                if bench.random.random() < 0.2:
                    await store.sync(5)

    with pytest.raises(BaseExceptionGroup) as caught:
        await write_until_killed()
    assert caught.value.split(Died)[1] is None
    bench.disk.kill()
    async with bench.store() as store:
        assert not store.entry(5).suspect
    assert not bench.damage
