"""Crashes and kills during the store's multi-step operations."""

import pytest
import trio
from tidefs.chunkserver.storage.chunk_format import chunk_path
from tidefs.fs.messages.chunk import SyncedEnd
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, write
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.crash_disk import CrashFile, Died

pytestmark = pytest.mark.usefixtures("small_journal_syncs")

SEEDS = range(30)
END = SyncedEnd(2, 3 * BLOCK, 7)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_write_into_a_block_while_its_file_is_being_synced(seed):
    """The sync may persist part of the write. The block must not count as durable before the SYNC
    record, and SYNC must not cover data that was only in the page cache."""

    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            store.create(5, 1)
            write(store, 5, 0, b"a" * 3 * BLOCK)
            synced = trio.Event()

            async def sync():
                await store.sync(5)
                synced.set()

            bench.disk.latency_s = 0.05  # for the chunk file; the journal is synced first
            nursery.start_soon(sync)
            await trio.sleep(0.005)
            bench.disk.latency_s = 0.002
            write(store, 5, BLOCK + 100, b"b" * 1000)
            store.journal.request_sync()
            await trio.sleep(bench.random.choice([0.001, 0.01, 0.03, 0.046, 0.048, 0.06]))
            was_synced = synced.is_set()
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            if store.version(5) is None:
                assert not was_synced
                return
            found = await content(store, 5)
            if was_synced:
                plain = b"a" * 3 * BLOCK
                assert found[: BLOCK + 100] == plain[: BLOCK + 100]
                assert found[BLOCK + 1100 :] == plain[BLOCK + 1100 :]
                assert set(found[BLOCK + 100 : BLOCK + 1100]) <= set(b"ab")
        assert not bench.damage

    determinism.run(main, seed)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_a_header_that_is_torn_in_place_is_found_in_the_journal(seed):
    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            store.create(5, 1)
            for block in range(300):
                write(store, 5, block * BLOCK, b"old")
            await store.sync(5)
            await (
                store.checkpointer.checkpoint_all()
            )  # trims all earlier journal records, including CREATE
            for block in range(300):
                write(store, 5, block * BLOCK, b"new")
            await store.sync(5, 1, END)
            nursery.start_soon(store.checkpointer.flush, 0)
            await trio.sleep(bench.random.choice([0.005, 0.011, 0.015, 0.019, 0.021, 0.04]))
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            for block in range(300):
                assert await content(store, 5, block * BLOCK, 3) == b"new"
            assert await store.synced_end(5) == END
        assert not bench.damage

    determinism.run(main, seed)


@pytest.mark.parametrize("cause", ["checkpoint", "truncation"])
def test_a_header_is_overwritten_only_after_its_journal_record_is_durable(monkeypatch, cause):
    """A power loss can tear the write, and then the journal has the only copy of the header."""
    bench, real_write, was_journaled = Bench(latency_s=0.01), CrashFile.write, []

    def observed_write(file, offset, buffers):
        if offset == 0 and file._path == chunk_path(5):
            header = b"".join(buffers)
            others = [bench.disk.open(path) for path in bench.disk.paths() if path != file._path]
            was_journaled.append(any(header in other._inode.stable for other in others))
        real_write(file, offset, buffers)

    async def main():
        await bench.format()
        async with bench.store("crash") as store:
            store.create(5, 1)
            write(store, 5, 0, b"a" * 3 * BLOCK)
            await store.sync(5)
            monkeypatch.setattr(CrashFile, "write", observed_write)
            if cause == "truncation":
                await store.set_version(5, 1, 2, BLOCK)
            await store.checkpointer.checkpoint_all()

    determinism.run(main, 0)
    assert set(was_journaled) == {True}


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_truncation_is_atomic_and_is_never_repeated(seed):
    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            store.create(5, 1)
            write(store, 5, 0, b"a" * 3 * BLOCK)
            await store.sync(5, 1, END)
            done = trio.Event()
            written = trio.Event()

            async def cut_and_write():
                await store.set_version(5, 1, 2, BLOCK + 10)
                done.set()
                write(store, 5, 2 * BLOCK, b"c" * 2 * BLOCK, version=2)
                await store.sync(5)
                written.set()

            nursery.start_soon(cut_and_write)
            await trio.sleep(bench.random.random() * 0.15)
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            found = await content(store, 5)
            if store.version(5) == 1:
                assert not done.is_set()
                assert found == b"a" * 3 * BLOCK
            else:
                assert found[: BLOCK + 10] == b"a" * (BLOCK + 10)
                assert b"a" not in found[BLOCK + 10 :]
            assert await store.synced_end(5) == (END if store.version(5) == 1 else None)
            if written.is_set():
                assert found[2 * BLOCK :] == b"c" * 2 * BLOCK
        assert not bench.damage

    determinism.run(main, seed)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_a_process_that_dies_in_the_middle_of_a_write(seed):
    """Acknowledged data survives, whichever file the last write went to."""

    async def main():
        bench = Bench(seed)
        await bench.format()
        model = bytearray(4 * BLOCK)
        pending = (0, b"")
        try:
            async with bench.store("kill") as store:
                store.create(5, 1)
                bench.disk.die_after_writes(1 + bench.random.randrange(30), bench.faults)
                for _ in range(40):
                    offset = bench.random.randrange(3 * BLOCK)
                    pending = (offset, bench.random.randbytes(bench.random.choice([10, 9000])))
                    write(store, 5, *pending)
                    model[offset : offset + len(pending[1])] = pending[1]
                    pending = (0, b"")
                    if bench.random.random() < 0.3:
                        await store.sync(5)
                    if bench.random.random() < 0.1:
                        await store.checkpointer.flush(idle_ns=0)
        except* Died:
            bench.disk.kill()
        async with bench.store() as store:
            found = (await content(store, 5)).ljust(len(model), b"\0")
            start, data = pending
            for at in range(len(model)):
                if found[at] != model[at]:
                    assert start <= at < start + len(data), at
                    assert found[at] == data[at - start]
        assert not bench.damage

    determinism.run(main, seed)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_a_copy_replaces_the_old_replica_atomically(seed):
    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            store.create(5, 1)
            write(store, 5, 0, b"a" * 3 * BLOCK)
            await store.sync(5)
            write(store, 5, 0, b"A" * BLOCK)
            await store.sync(5, 1, END)
            done, copied_end = trio.Event(), SyncedEnd(1, 100, 0) if seed % 2 else None

            async def copy():
                incoming = store.stage(5, 2)
                incoming.add(memoryview(b"b" * BLOCK + bytes(BLOCK)))
                incoming.add(memoryview(b"b" * 100))
                incoming.end = copied_end
                await incoming.commit()
                incoming.close()
                done.set()

            nursery.start_soon(copy)
            await trio.sleep(bench.random.random() * 0.08)
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            found = await content(store, 5)
            if store.version(5) == 1:
                assert not done.is_set()
                assert found == b"A" * BLOCK + b"a" * 2 * BLOCK
            else:
                assert found == b"b" * BLOCK + bytes(BLOCK) + b"b" * 100
            assert await store.synced_end(5) == (END if store.version(5) == 1 else copied_end)
            assert bench.disk.names("incoming") == []
        assert not bench.damage

    determinism.run(main, seed)


@pytest.mark.parametrize("seed", range(5))
def test_a_copy_is_writable_after_a_crash_that_shortens_the_journal(seed):
    """Recovery ignores the records up to the floor of the copy, so their numbers must not recur."""

    async def main():
        bench = Bench(seed, latency_s=0.01)
        await bench.format()
        async with bench.store("crash") as store:
            for handle in range(10, 200):
                store.create(handle, 1)
            incoming = store.stage(5, 1)
            incoming.add(memoryview(b"old"))
            await incoming.commit()
        async with bench.store("crash") as store:
            await store.preload(5, 0, 3)
            write(store, 5, 0, b"new")
            await store.sync(5)
        async with bench.store() as store:
            assert await content(store, 5) == b"new"

    determinism.run(main, seed)
