"""Small writes to synced blocks are buffered in the overlay, and reach the chunk file together."""

from functools import partial

import pytest
import trio
from tidefs.chunkserver.storage.durability import APPLY_AFTER_S
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.rounds import run_round
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, refused, write
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.crash_disk import CrashFile


def write_synced(store, offset, data):
    """Write and sync as a request handler does."""
    outcomes = []

    def request():
        needed = max(write(store, 1, offset, data), store.sync_nowait(1))
        store.journal.when_synced(needed, outcomes.append)

    run_round(request)
    assert outcomes == [None]


async def begin(store, data):
    store.create(1, 1)
    write(store, 1, 0, data)
    await store.sync(1)


def test_a_repeatedly_synced_page_is_written_to_the_file_once(monkeypatch):
    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store() as store:
            await begin(store, bytes(BLOCK))
            file, written = store.table.files.get(1), []
            original = CrashFile.write

            def noting(self, offset, buffers):
                if self is file:
                    written.append(b"".join(buffers))
                original(self, offset, buffers)

            monkeypatch.setattr(CrashFile, "write", noting)
            for offset in (0, 8_192):
                for number in range(50):
                    write_synced(store, offset, bytes([number]) * 8_192)
            assert store.checkpointer.overlay_bytes == 2 * 8_192
            await trio.sleep(2 * APPLY_AFTER_S)
            assert written == [bytes([49]) * 2 * 8_192]
            assert store.checkpointer.overlay_bytes == 0

    determinism.run(main, 0)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(30)))
def test_synced_data_survives_a_crash_during_a_later_overwrite(seed):
    """This holds even if the later write is not synced and a checkpoint intervenes."""

    async def main():
        bench = Bench(seed)
        chance, model = bench.random, bytearray(bench.random.randbytes(BLOCK + 100))
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            await begin(store, bytes(model))
            for _ in range(chance.randrange(1, 60)):
                offset = chance.choice((0, 100, 200, BLOCK - 100, BLOCK, len(model)))
                data = chance.randbytes(chance.choice((1, 100, 200)))
                model[offset : offset + len(data)] = data
                write(store, 1, offset, data)
                await store.sync(1) if chance.random() < 0.2 else write_synced(store, offset, data)
                assert await content(store, 1) == model
                await trio.sleep(chance.choice((0, 0, 0, APPLY_AFTER_S)))
            nursery.start_soon(store.checkpointer.checkpoint_all)
            for _ in range(chance.randrange(8)):
                await trio.lowlevel.checkpoint()
            later = chance.randbytes(BLOCK // 2)
            write(store, 1, 0, later)
            for _ in range(chance.randrange(8)):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            assert await content(store, 1) in (model, later + model[len(later) :])
        assert not bench.damage

    determinism.run(main, seed)


def pages(*offsets):
    return [(offset, memoryview(bytes([1 + offset % 200]) * 4096)) for offset in offsets]


def applied(data, extents):
    data = bytearray(data)
    for offset, part in extents:
        data[offset : offset + len(part)] = part
    return data


SCATTERED = pages(5, 9_000, BLOCK - 7, 2 * BLOCK + 1, 3 * BLOCK + 2, 4 * BLOCK + 50)
OLD = b"o" * (4 * BLOCK + 100)


async def test_scattered_extents_share_one_write_to_the_journal(monkeypatch):
    bench, writes = Bench(), []
    await bench.format()
    async with bench.store("kill") as store:
        await begin(store, OLD)
        with monkeypatch.context() as patch:
            original = CrashFile.write
            patch.setattr(CrashFile, "write", lambda *given: writes.append(original(*given)))
            assert store.write_nowait(1, 1, SCATTERED, is_synced=True)[0] == len(SCATTERED)
        assert len(writes) == 1
    async with bench.store() as store:
        assert await content(store, 1) == applied(OLD, SCATTERED)


async def test_an_extent_that_returns_to_a_block_begins_another_group():
    bench, extents = Bench(), pages(0, BLOCK, 2 * BLOCK, 8_192)
    await bench.format()
    async with bench.store() as store:
        await begin(store, OLD)
        assert [store.write_nowait(1, 1, extents, first)[0] for first in (0, 3)] == [3, 1]
        assert await content(store, 1) == applied(OLD, extents)


@pytest.mark.parametrize("seed", range(deep(5)))
async def test_a_crash_leaves_a_prefix_of_scattered_extents(seed):
    bench = Bench(seed)
    await bench.format()
    async with bench.store("crash") as store:
        await begin(store, OLD)
        store.write_nowait(1, 1, SCATTERED)
    async with bench.store() as store:
        prefixes = [applied(OLD, SCATTERED[:count]) for count in range(len(SCATTERED) + 1)]
        assert await content(store, 1) in prefixes
    assert not bench.damage


async def test_a_full_disk_leaves_no_record_of_scattered_extents(monkeypatch):
    """Another program fills the disk, so the store still believes that it has space."""
    bench = Bench()
    monkeypatch.setattr("tidefs.chunkserver.storage.journal.preallocate", lambda *_: None)
    monkeypatch.setattr("tidefs.fs.ports.disk_zeros.SMALL_BYTES", -1)
    await bench.format()
    async with bench.store("kill") as store:
        await begin(store, OLD)
        monkeypatch.setattr(store, "check_space", lambda _: False)
        capacity_bytes = bench.disk.capacity_bytes
        bench.disk.capacity_bytes -= bench.disk.space().free_bytes - 3 * 4096
        assert refused(lambda: store.write_nowait(1, 1, SCATTERED)) is Code.NO_SPACE
        bench.disk.capacity_bytes = capacity_bytes
        other = [(100, memoryview(b"n" * 4096))]  # its record is as long as the first one
        store.write_nowait(1, 1, other)
    async with bench.store() as store:
        assert await content(store, 1) == applied(OLD, other)
    assert not bench.damage


async def test_a_journal_stops_after_a_partial_write_of_several_records(monkeypatch):
    """A file system that copies on write can be full in spite of the allocation."""
    bench, original = Bench(), CrashFile.write

    def half(self, offset, buffers):
        original(self, offset, buffers[: len(buffers) // 2])
        raise TideError(Code.NO_SPACE, "writing")

    async def fail():
        async with bench.store() as store:
            await begin(store, OLD)
            with monkeypatch.context() as patch:
                patch.setattr(CrashFile, "write", half)
                write_all = partial(store.write_nowait, 1, 1, SCATTERED, is_synced=True)
                assert refused(write_all) is Code.DEVICE_ERROR
            await trio.sleep_forever()

    await bench.format()
    with pytest.RaisesGroup(TideError, flatten_subgroups=True):
        await fail()
    bench.disk.kill()
    async with bench.store() as store:
        assert await content(store, 1) == applied(OLD, SCATTERED[:3])
