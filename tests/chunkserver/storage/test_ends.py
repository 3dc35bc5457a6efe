"""Synced ends in one store: their lifetime, their slot in the chunk file, and a rollback."""

from array import array

import pytest
import trio
from tidefs.chunkserver.storage import chunk_table
from tidefs.chunkserver.storage.chunk import DamagedError
from tidefs.chunkserver.storage.chunk_format import (
    END_OFFSET,
    HEADER_MAX_BYTES,
    Header,
    chunk_path,
    unpack_header,
)
from tidefs.chunkserver.storage.origins import read_origin, write_origin
from tidefs.fs.errors import Code
from tidefs.fs.limits import BLOCKS_PER_CHUNK, JOURNAL_SYNC_MAX_BYTES
from tidefs.fs.messages.chunk import Origin, SyncedEnd
from tidefs.tests.chunkserver.store_bench import (
    BLOCK,
    Bench,
    refused,
    refused_later,
    sync_with_end,
    write,
)
from tidefs.tests.sim.harness import determinism

DATA = b"a" * 1000
END = SyncedEnd(3, 900, -5)


async def formatted(**options):
    bench = Bench(**options)
    await bench.format()
    return bench


async def put(store, handle=5):
    store.create(handle, 1)
    write(store, handle, 0, DATA)
    await sync_with_end(store, handle, END)


@pytest.mark.parametrize("blocks", [0, 1, BLOCKS_PER_CHUNK])
def test_a_header_is_invalid_with_the_end_of_another(blocks):
    def in_file(parts):
        return b"".join((parts[0].ljust(END_OFFSET, b"\0"), parts[END_OFFSET], bytes(BLOCK)))

    header = Header(5, 1, 9, 8, 0, True, False, array("Q", range(blocks)), END)
    assert unpack_header(header.pack()) == unpack_header(in_file(header.parts())) == header
    later = header._replace(sequence=10)
    assert unpack_header(in_file({**header.parts(), 0: later.parts()[0]})) is None
    without = header._replace(end=None)
    assert unpack_header(in_file({**header.parts(), **without.parts()})) == without


async def test_an_end_outlives_its_record_and_the_state_in_memory(monkeypatch):
    monkeypatch.setattr(chunk_table, "ACTIVE_CHUNKS_MAX", 1)
    bench = await formatted()
    async with bench.store("crash") as store:
        await put(store)
        await write_origin(store, 5, Origin(4, 3))
        await store.checkpointer.checkpoint_all()
        store.create(6, 1)
        assert store.table.get(5) is None
        await store.set_version(5, 1, 2, -1)
        await store.checkpointer.checkpoint_all()
    async with bench.store() as store:
        assert await store.synced_end(5) == END
        assert await read_origin(store, 5) == Origin(4, 3)


async def test_an_earlier_end_is_ignored_but_waits_for_the_later_one():
    bench = await formatted()
    async with bench.store("crash") as store:
        await put(store)
        later = SyncedEnd(4, 10, 0)
        needed = store.sync_nowait(5, 1, later)
        assert store.sync_nowait(5, 1, END) == needed > store.journal.synced
        assert await store.synced_end(5) == later
        assert store.journal.synced == needed
    async with bench.store() as store:
        assert await store.synced_end(5) == later


@pytest.mark.parametrize(("cut", "expected"), [(0, None), (899, None), (900, END), (2000, END)])
@pytest.mark.parametrize("has_checkpoint", [False, True])
async def test_only_a_truncation_below_the_end_removes_it(cut, expected, has_checkpoint):
    bench = await formatted()
    async with bench.store("crash") as store:
        await put(store)
        if has_checkpoint:
            await store.checkpointer.checkpoint_all()
        await store.set_version(5, 1, 2, cut)
        assert await store.synced_end(5) == expected
        write(store, 5, 0, DATA, version=2)
        await store.sync(5)
    async with bench.store() as store:
        assert await store.synced_end(5) == expected


async def test_a_new_chunk_lacks_the_end_of_a_deleted_one():
    bench = await formatted()
    async with bench.store("crash") as store:
        await put(store)
        await store.delete([(5, 1)])
        store.create(5, 2)
        await store.sync(5)
    async with bench.store() as store:
        assert await store.synced_end(5) is None


def test_a_write_that_a_fence_overtakes_stores_no_end():
    async def main():
        bench = await formatted(latency_s=0.01)
        async with bench.store() as store, trio.open_nursery() as nursery:
            await put(store)
            write(store, 5, BLOCK, b"b" * (JOURNAL_SYNC_MAX_BYTES + 1))
            later = SyncedEnd(3, 2 * BLOCK, 0)
            assert store.sync_nowait(5, 1, later) is None

            async def fence_during_the_file_sync():
                await trio.sleep(0.005)
                await store.set_version(5, 1, 2, -1)

            # The sync waits behind the fence, which waits for the file sync of a first one.
            nursery.start_soon(store.sync, 5)
            nursery.start_soon(fence_during_the_file_sync)
            await trio.sleep(0.007)
            assert store.version(5) == 1
            assert await refused_later(store.sync(5, 1, later)) is Code.STALE_VERSION
            assert refused(lambda: store.sync_nowait(5, 1, later)) is Code.STALE_VERSION
            assert await store.synced_end(5) == END

    determinism.run(main, 0)


async def test_an_end_beyond_the_data_is_refused():
    bench = await formatted()
    async with bench.store() as store:
        await put(store)
        beyond = SyncedEnd(4, len(DATA) + 1, 0)
        assert refused(lambda: store.sync_nowait(5, 1, beyond)) is Code.INVALID
        assert await refused_later(store.sync(5, 1, beyond)) is Code.INVALID
        assert await store.synced_end(5) == END


@pytest.mark.parametrize("offset", [END_OFFSET, END_OFFSET + 9, HEADER_MAX_BYTES - 1])
async def test_a_damaged_end_is_reported(offset):
    bench = await formatted()
    async with bench.store() as store:
        await put(store)
        await store.checkpointer.checkpoint_all()
        await store.check_header(5)
        bench.disk.flip_bit(chunk_path(5), offset)
        with pytest.raises(DamagedError):
            await store.check_header(5)
