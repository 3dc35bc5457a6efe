"""Small chunks: syncs through the journal, and checkpoints in batches."""

from copy import deepcopy

import pytest
import trio
from tidefs.chunkserver.storage import durability
from tidefs.chunkserver.storage.chunk_format import chunk_path
from tidefs.fs.limits import JOURNAL_SYNC_MAX_BYTES, KIB
from tidefs.fs.messages.chunk import SyncedEnd
from tidefs.fs.ports.disk_zeros import PIECE
from tidefs.tests.chunkserver.store_bench import Bench, content, sync_with_end, write
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.crash_disk import CrashDisk, CrashFile
from tidefs.tests.tiers import full

OPERATIONS = {
    CrashFile: ("write", "sync", "sync_nowait", "allocate", "truncate"),
    CrashDisk: ("open", "remove", "sync_directory"),
}
# Chunks 1 and 257 share a directory.
SIZES = {1: 100 * KIB, 257: 70 * KIB, 2: JOURNAL_SYNC_MAX_BYTES, 3: JOURNAL_SYNC_MAX_BYTES + 1}


def before_each_operation(patch, observe):
    def observed(operation):
        def call(*arguments, **options):
            observe()
            return operation(*arguments, **options)

        return call

    for owner, names in OPERATIONS.items():
        for name in names:
            patch.setattr(owner, name, observed(getattr(owner, name)))


@pytest.mark.parametrize("with_ends", [False, True])
@pytest.mark.parametrize("latency_s", [0.01, full(0)])
def test_a_power_loss_at_any_disk_operation_loses_no_synced_data(latency_s, with_ends, monkeypatch):
    monkeypatch.setattr(durability, "WORKERS", 2)
    monkeypatch.setattr(durability, "CHECKPOINTS_PER_BATCH", 3)
    bench, synced, images = Bench(latency_s=latency_s), {}, []
    written = {}
    # Each image would copy a preallocated segment.
    monkeypatch.setattr("tidefs.chunkserver.storage.journal.preallocate", lambda *_: None)

    def lose_power():
        disk = deepcopy(bench.disk)
        disk.crash(bench.faults)
        images.append((disk, dict(synced)))

    async def append(store, handle, length):
        old, new = synced.get(handle, b""), bench.random.randbytes(length)
        written[handle] = old + new
        if with_ends:
            write(store, handle, len(old), new, journal_first=length <= JOURNAL_SYNC_MAX_BYTES)
            await sync_with_end(store, handle, SyncedEnd(1, len(old + new), 0))
        else:
            write(store, handle, len(old), new)
            await store.sync(handle)
        synced[handle] = old + new

    async def main():
        await bench.format()
        with monkeypatch.context() as patch:
            async with bench.store() as store, trio.open_nursery() as nursery:
                before_each_operation(patch, lose_power)
                for handle, length in SIZES.items():
                    store.create(handle, 1)
                    await append(store, handle, length)
                nursery.start_soon(store.checkpointer.checkpoint_all)
                await trio.sleep(1.5 * latency_s)  # the batch has journaled its headers
                for handle in 1, 257, 2:
                    nursery.start_soon(append, store, handle, 70 * KIB)
        lose_power()
        assert len(images) > 10 * len(SIZES)
        for bench.disk, expected in images:
            async with bench.store("kill") as store:
                for handle, data in expected.items():
                    assert await content(store, handle, 0, len(data)) == data
                for handle in store.table.index if with_ends else ():
                    end = await store.synced_end(handle)
                    length = end.length if end else 0
                    assert length >= len(expected.get(handle, b""))
                    assert await content(store, handle, 0, length) == written[handle][:length]
        assert not bench.damage

    determinism.run(main, 0)


async def test_a_small_synced_write_is_stored_once_before_its_reply(monkeypatch):
    """Zeros behind the small records would make the sync too large to run without a thread."""
    bench, real_write, written, at_reply = Bench(), CrashFile.write, [], []

    def observed_write(file, offset, buffers):
        written.append(sum(map(len, buffers)))
        real_write(file, offset, buffers)

    await bench.format()
    async with bench.store() as store:
        monkeypatch.setattr(CrashFile, "write", observed_write)
        for handle in range(1, 6):
            written.clear()
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 100 * KIB, journal_first=True)
            needed = store.sync_nowait(handle, 1, SyncedEnd(1, 100 * KIB, 0))
            store.journal.when_synced(needed, lambda _: at_reply.append(sum(written)))
            await store.journal.wait_synced(needed)
            assert 100 * KIB < at_reply.pop() < 101 * KIB
        written.clear()
        for _ in range(20):
            write(store, 1, 0, b"y" * 4 * KIB, journal_first=True)
            await store.sync(1)
        assert written.count(len(PIECE)) == 1, "small syncs still get zeros"


async def test_a_failed_sync_affects_only_its_chunk_of_a_batch(caplog):
    bench, handles = Bench(), range(1, 7)
    await bench.format()
    async with bench.store("crash") as store:
        for handle in handles:
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 100 * KIB)
            await store.sync(handle)
        bench.disk.failing.add(chunk_path(3))
        await store.checkpointer.checkpoint_all()
        assert [one.handle for one in bench.damage] == [3]
        assert [one for one in handles if not store.table.get(one).idle] == [3]
        assert "cannot be written to stable storage" in caplog.text
    bench.disk.failing.clear()
    async with bench.store() as store:
        for handle in handles:
            assert await content(store, handle) == b"x" * 100 * KIB
