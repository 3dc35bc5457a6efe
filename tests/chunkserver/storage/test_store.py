"""The store's guarantees, one at a time, on a disk that loses unsynced data in a crash."""

import random
from collections import Counter

import pytest
import trio
from tidefs.chunkserver.storage import chunk_table, durability
from tidefs.chunkserver.storage import store as store_module
from tidefs.chunkserver.storage.chunk_format import DATA_START, chunk_directory, chunk_path
from tidefs.chunkserver.storage.journal_format import JOURNAL, Kind, number_body, pack_record
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.ports.disk import DiskSpace
from tidefs.tests.chunkserver.store_bench import (
    BLOCK,
    SETTINGS,
    Bench,
    content,
    refused,
    refused_later,
    write,
)

pytestmark = pytest.mark.usefixtures("small_journal_syncs")

# --- clean or not --------------------------------------------------------------------------------


async def test_unsynced_writes_at_a_crash_are_reported_until_a_version_is_granted():
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        for handle in (5, 6):
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 100_000)
            await store.sync(handle)
        await store.checkpointer.flush(idle_ns=0)
        await store.journal.wait_synced(write(store, 5, 0, b"y"))
    for end in ("kill", "stop", "crash"):
        async with bench.store(end) as store:
            assert {report.handle: report.clean for report in store.reports()} == {
                5: False,
                6: True,
            }
    async with bench.store("kill") as store:
        await store.set_version(5, 1, 2, -1)
    async with bench.store() as store:
        assert [report.clean for report in store.reports()] == [True, True]


async def test_the_first_write_to_a_clean_chunk_waits_for_the_journal_and_later_ones_do_not():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        await store.journal.wait_synced(write(store, 5, 0, b"x" * BLOCK))
        assert write(store, 5, BLOCK, b"x" * BLOCK) == 0
        await store.checkpointer.flush(idle_ns=0)
        record = write(store, 5, 5 * BLOCK, b"y")
        assert record > store.journal.synced
        assert write(store, 5, 6 * BLOCK, b"y") == record
        await store.journal.wait_synced(record)
        assert write(store, 5, 7 * BLOCK, b"z") == 0
        assert write(store, 5, 0, b"z") == 0
        assert await content(store, 5, 0, 2) == b"zx"


async def test_a_chunk_exists_after_a_power_failure_once_a_write_was_acknowledged():
    """The data may be lost, but the chunk must exist, because a file already refers to it."""
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        record = write(store, 5, 0, b"x" * BLOCK)
        assert record > store.journal.synced
        await store.journal.wait_synced(record)
    async with bench.store() as store:
        assert [report.handle for report in store.reports()] == [5]


async def test_a_sync_fails_if_data_may_have_been_lost_since_the_write():
    """The possible loss is remembered across the next grant and later restarts."""
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        await store.journal.wait_synced(write(store, 5, 0, b"x" * BLOCK))
    async with bench.store("kill") as store:
        await store.sync(5)
        assert await refused_later(store.sync(5, 1)) is Code.OUT_OF_ORDER
        await store.set_version(5, 1, 3, -1)
        assert await refused_later(store.sync(5, 1)) is Code.OUT_OF_ORDER
        await store.sync(5, 3)
    for _ in range(2):
        async with bench.store("stop") as store:
            assert await refused_later(store.sync(5, 1)) is Code.OUT_OF_ORDER
            await store.sync(5, 2)


async def test_a_copy_inherits_the_possible_loss_of_its_source():
    bench = Bench()
    await bench.format()
    async with bench.store("kill") as store:
        incoming = store.stage(5, 9)
        incoming.add(memoryview(b"x" * BLOCK))
        incoming.lost = 7
        await incoming.commit()
        assert store.lost(5) == 7
    async with bench.store() as store:
        assert store.lost(5) == 7
        assert await refused_later(store.sync(5, 7)) is Code.OUT_OF_ORDER
        await store.sync(5, 8)


async def test_a_staged_block_that_became_zeros_keeps_no_old_bytes():
    bench = Bench()
    await bench.format()
    expected = bytes(10) + b"new" + bytes(BLOCK - 13) + b"x" * BLOCK
    async with bench.store() as store:
        staged = store.stage(5, 1)
        staged.add(memoryview(b"x" * 2 * BLOCK))
        staged.replace(0, memoryview(bytes(BLOCK)))
        await staged.commit()
        write(store, 5, 10, b"new")
        assert await content(store, 5) == expected
    async with bench.store() as store:
        assert await content(store, 5) == expected


# --- full disks, failing disks -------------------------------------------------------------------

TRIM_BYTES = sum(map(len, pack_record(Kind.TRIM, 0, 1, 0, 0, [number_body(1)])))


async def test_a_write_that_finds_the_disk_full_changes_nothing():
    bench = Bench(capacity_bytes=24 * MIB)
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        written = 0
        while True:
            piece = bytes([written % 251]) * 300_000
            try:
                write(store, 5, written, piece)
            except TideError:
                break
            written += len(piece)
        assert refused(lambda: write(store, 5, written, piece)) is Code.NO_SPACE
        assert written > 10 * MIB
        before = await content(store, 5, written - MIB)
        assert refused(lambda: write(store, 5, written - 100, piece)) is Code.NO_SPACE
        assert refused(lambda: write(store, 5, 50 * MIB, piece)) is Code.NO_SPACE
        assert await content(store, 5, written - MIB) == before
        await store.sync(5)
        assert store.space().free_bytes < 300_000
        bench.disk.capacity_bytes += 10 * MIB
        write(store, 5, written - 100, b"!")
        await store.sync(5)
    async with bench.store() as store:
        assert await content(store, 5, written - 101, 2) == before[-101:-100] + b"!"


async def test_a_write_is_atomic_when_another_process_fills_the_disk(monkeypatch):
    """The reported free space is wrong, so the write itself fails; it must not apply partially."""
    bench = Bench(capacity_bytes=24 * MIB)
    await bench.format()
    monkeypatch.setattr(bench.disk, "space", lambda: DiskSpace(1 << 40, 100 * MIB))
    async with bench.store("kill") as store:
        store.create(5, 1)
        model = bytearray()
        sizes = random.Random(1)
        while len(model) < 100 * MIB:
            piece = sizes.randbytes(1000) * sizes.randrange(1, 2000)
            try:
                write(store, 5, len(model), piece)
            except TideError:
                break
            model += piece
        for offset in (len(model), len(model) - 70_000, len(model) + 100_000):
            assert refused(lambda at=offset: write(store, 5, at, piece)) is Code.NO_SPACE
        for start in range(0, len(model), 4 * MIB):
            assert await content(store, 5, start) == model[start : start + 4 * MIB]
        assert not any(await content(store, 5, len(model)))
        await store.sync(5)
    async with bench.store() as store:
        for start in range(0, len(model), 4 * MIB):
            found = await content(store, 5, start)
            assert found[: len(model) - start] == model[start : start + 4 * MIB]
            assert not any(found[len(model) - start :])
    assert not bench.damage


def fill_segment(store, *, left_bytes):
    """Append no-op records until ``left_bytes`` remain in the journal's first segment."""
    journal = store.journal
    while journal.size_bytes + left_bytes + TRIM_BYTES <= SETTINGS.segment_bytes:
        journal.append(Kind.TRIM, 0, [number_body(1)])


@pytest.mark.parametrize("end", ["kill", "crash"])
async def test_chunks_are_deleted_when_there_is_no_space_for_a_whole_segment(end):
    bench = Bench(capacity_bytes=24 * MIB)
    await bench.format()
    async with bench.store(end) as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 4 * MIB)
        bench.disk.capacity_bytes -= bench.disk.space().free_bytes - MIB
        fill_segment(store, left_bytes=0)
        assert await store.delete([(5, 1)]) == [5]
        assert bench.disk.space().free_bytes > 4 * MIB
    async with bench.store() as store:
        assert store.reports() == []


async def test_synced_overwrites_continue_without_using_the_reserve():
    """A metaserver on the same disk needs the reserve to delete files."""
    bench = Bench(capacity_bytes=24 * MIB)
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        bench.disk.capacity_bytes -= bench.disk.space().free_bytes - 11 * MIB // 2
        for number in range(40):
            write(store, 5, 0, bytes([number]) * 8 * BLOCK)
            await store.sync(5)
            assert store.space().free_bytes > 0
            await store.checkpointer.flush(idle_ns=0)
    async with bench.store() as store:
        assert await content(store, 5) == bytes([39]) * 8 * BLOCK


async def test_a_deletion_that_runs_out_of_space_frees_enough_for_a_retry():
    bench = Bench(capacity_bytes=24 * MIB)
    await bench.format()
    chunks = [(handle, 1) for handle in range(5, 25)]
    async with bench.store() as store:
        for handle, version in chunks:
            store.create(handle, version)
            write(store, handle, 0, b"x" * BLOCK)
        fill_segment(store, left_bytes=5 * TRIM_BYTES)
        bench.disk.capacity_bytes -= bench.disk.space().free_bytes
        assert await refused_later(store.delete(chunks)) is Code.NO_SPACE
        assert await store.delete(chunks)
        assert not any(bench.disk.exists(chunk_path(handle)) for handle, _ in chunks)


async def test_free_space_is_cached_only_while_there_is_plenty(monkeypatch):
    bench = Bench(capacity_bytes=600 * MIB)
    await bench.format()
    asked = []
    space = bench.disk.space
    monkeypatch.setattr(bench.disk, "space", lambda: asked.append(1) or space())
    async with bench.store() as store:
        store.create(5, 1)
        asked.clear()
        for _ in range(20):
            write(store, 5, 0, b"x")
        assert len(asked) <= 1
        bench.disk.capacity_bytes -= 200 * MIB
        for _ in range(80):  # each write lowers the store's estimate of free space
            write(store, 5, 0, b"x" * MIB)
        asked.clear()
        write(store, 5, 0, b"x")
        assert asked


async def test_the_capacity_is_enforced_and_deletion_frees_space():
    bench = Bench()
    bench.settings = SETTINGS._replace(capacity_bytes=2 * MIB)
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * MIB)
        assert refused(lambda: write(store, 5, MIB, b"x" * MIB)) is Code.NO_SPACE
        total_bytes, free_bytes = store.space()
        assert total_bytes == 2 * MIB
        assert MIB - 10_000 < free_bytes < MIB
        await store.delete([(5, 1)])
        assert store.space().free_bytes > 2 * MIB - 10_000


async def test_a_file_whose_sync_failed_stays_failed():
    bench = Bench()
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * MIB)
        bench.disk.failing.add(chunk_path(5))
        assert await refused_later(store.sync(5)) is Code.DEVICE_ERROR
        bench.disk.failing.clear()
        assert await refused_later(store.sync(5)) is Code.DEVICE_ERROR
        assert refused(lambda: write(store, 5, 0, b"y")) is Code.DEVICE_ERROR
        assert await refused_later(store.set_version(5, 1, 2, -1)) is Code.DEVICE_ERROR


async def test_a_failed_journal_sync_stops_the_store():
    bench = Bench()
    await bench.format()

    async def work():
        async with bench.store() as store:
            store.create(5, 1)
            write(store, 5, 0, b"x")
            bench.disk.failing.update(f"{JOURNAL}/{name}" for name in bench.disk.names(JOURNAL))
            assert await refused_later(store.sync(5)) is Code.DEVICE_ERROR
            await trio.sleep_forever()

    with pytest.raises(ExceptionGroup) as caught:
        await work()
    assert caught.group_contains(TideError, match="syncing")


# --- damage --------------------------------------------------------------------------------------


async def test_a_flipped_bit_is_never_served_and_a_whole_block_written_heals_it():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 3 * BLOCK)
        await store.sync(5)
        bench.disk.flip_bit(chunk_path(5), DATA_START + BLOCK + 7)
        assert await content(store, 5, 0, BLOCK) == b"x" * BLOCK
        assert await refused_later(store.read(5, BLOCK - 1, 2)) is Code.BAD_CHECKSUM
        assert [(found.handle, found.version, found.offset) for found in bench.damage] == [
            (5, 1, BLOCK)
        ]
        assert refused(lambda: write(store, 5, BLOCK, b"y")) is Code.BAD_CHECKSUM
        write(store, 5, BLOCK, b"y" * BLOCK)
        assert await content(store, 5, BLOCK - 1, 2) == b"xy"


async def test_a_file_that_was_shortened_is_damaged_and_not_full_of_zeros():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 3 * BLOCK)
    bench.disk.open(chunk_path(5)).truncate(DATA_START + BLOCK)
    async with bench.store() as store:
        assert await content(store, 5, 0, BLOCK) == b"x" * BLOCK
        assert await refused_later(store.read(5, BLOCK, 1)) is Code.BAD_CHECKSUM
        assert await refused_later(store.read(5, 2 * BLOCK, 1)) is Code.BAD_CHECKSUM


async def test_a_damaged_header_moves_the_file_to_the_damaged_directory():
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 3 * BLOCK)
    bench.disk.flip_bit(chunk_path(5), 20)
    async with bench.store() as store:
        await store.inventory.load(5)  # its first use
        assert store.reports() == []
        assert bench.disk.names("damaged") == ["0000000000000005"]
        store.create(5, 2)


@pytest.mark.parametrize("seed", range(10))
async def test_a_file_created_just_before_a_crash_is_not_damage(seed):
    """The file's name and data can reach stable storage before its CREATE record."""
    bench = Bench(seed)
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 3 * BLOCK)
        await bench.disk.sync_directory(chunk_directory(5))
    async with bench.store() as store:
        assert not bench.disk.exists("damaged")
        assert bench.disk.exists(chunk_path(5)) == bool(store.reports())


async def test_a_journal_with_damage_in_the_middle_refuses_to_start():
    bench = Bench()
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        for number in range(5):
            write(store, 5, 0, bytes([number]) * 100)
            await store.sync(5)
    (name,) = bench.disk.names(JOURNAL)
    bench.disk.flip_bit(f"{JOURNAL}/{name}", 400)
    with pytest.raises(ExceptionGroup) as caught:
        async with bench.store():
            pass
    assert caught.group_contains(TideError, match=r"journal/\w+: record \d+ is damaged")


# --- bounds --------------------------------------------------------------------------------------


async def test_the_journal_stays_short_and_loses_nothing(monkeypatch):
    monkeypatch.setattr(durability, "JOURNAL_TARGET_BYTES", 12 * MIB)
    monkeypatch.setattr(durability, "JOURNAL_MAX_BYTES", 24 * MIB)
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        for handle in range(4):
            store.create(handle, 1)
            write(store, handle, 0, b"x" * MIB)
            await store.sync(handle)
        for number in range(120):
            handle = number % 4
            write(store, handle, 0, bytes([number]) * MIB)
            if number % 10 == 9:
                await store.sync(handle)
            await store.checkpointer.wait_not_overloaded()
            assert store.journal.size_bytes < 30 * MIB
        for handle in range(4):
            await store.sync(handle)
    async with bench.store() as store:
        for handle in range(4):
            assert await content(store, handle) == bytes([116 + handle]) * MIB
        assert len(bench.disk.names(JOURNAL)) < 8


async def test_more_chunks_than_the_active_chunk_limit(monkeypatch):
    monkeypatch.setattr(chunk_table, "ACTIVE_CHUNKS_MAX", 4)
    monkeypatch.setattr(chunk_table, "FILES_MAX", 3)
    bench = Bench(cold_percent=20)
    await bench.format()
    warmed = 0
    async with bench.store() as store:
        for handle in range(20):
            store.create(handle, 1)
            write(store, handle, 0, bytes([handle]) * 1000)
            if handle % 7 == 6:
                await store.checkpointer.flush(idle_ns=0)
        for handle in range(20):
            assert await content(store, handle) == bytes([handle]) * 1000
            while not (written := store.write_nowait(handle, 1, [(500, memoryview(b"!"))]))[0]:
                await store.preload(handle, 500, 1)
                warmed += 1
                assert warmed < 200, "what was just read is put back"
            await store.journal.wait_synced(written[1])
        assert len(store.table.active_chunks()) >= 4
    async with bench.store() as store:
        for handle in range(20):
            assert await content(store, handle, 500, 2) == b"!" + bytes([handle])
        assert len(store.table.active_chunks()) <= 5


async def test_a_deleted_chunk_can_be_recreated_and_starts_empty():
    bench = Bench()
    await bench.format()
    for end in ("kill", "crash", "stop"):
        async with bench.store(end) as store:
            store.create(5, 1)
            write(store, 5, 0, b"x" * 100_000)
            await store.sync(5)
            assert await store.delete([(5, 0), (9, 9)]) == []
            assert await store.delete([(5, 1)]) == [5]
            assert await refused_later(store.read(5, 0, 1)) is Code.NO_CHUNK
            store.create(5, 1)
            write(store, 5, 0, b"y")
            await store.sync(5)
        async with bench.store() as store:
            assert await content(store, 5) == b"y"
            await store.delete([(5, 1)])


async def test_writes_are_flushed_periodically_without_a_sync(autojump_clock):
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * MIB)
        await trio.sleep(3 * durability.FLUSH_S)
    async with bench.store() as store:
        assert await content(store, 5) == b"x" * MIB
        assert store.reports()[0].clean


async def test_deleting_a_chunk_that_is_queued_for_a_flush_is_harmless(caplog):
    bench = Bench(latency_s=0.01)
    await bench.format()
    async with bench.store() as store, trio.open_nursery() as nursery:
        handles = range(1, 3 * durability.WORKERS)
        for handle in handles:
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 3 * BLOCK)
        nursery.start_soon(store.checkpointer.flush, 10**12)
        await trio.testing.wait_all_tasks_blocked()
        await store.delete([(handles[-1], 1)])
    assert not caplog.records


async def test_other_tasks_run_while_many_chunks_are_deleted(monkeypatch):
    """Their headers are not read: the index has all information about inactive chunks."""
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        for handle in range(1, 101):
            store.create(handle, 1)
            write(store, handle, 0, b"x")
    turns, at_removal = 0, []
    remove, open_file = bench.disk.remove, bench.disk.open

    def removing(path):
        at_removal.append(turns)
        remove(path)

    async with bench.store() as store, trio.open_nursery() as nursery:

        async def take_turns():
            nonlocal turns
            while True:
                turns += 1
                await trio.lowlevel.checkpoint()

        monkeypatch.setattr(bench.disk, "remove", removing)
        monkeypatch.setattr(bench.disk, "open", None)
        nursery.start_soon(take_turns)
        assert len(await store.delete([(handle, 1) for handle in range(1, 101)])) == 100
        assert max(Counter(at_removal).values()) <= 2 * store_module.REMOVALS_PER_CALL
        nursery.cancel_scope.cancel()
        monkeypatch.setattr(bench.disk, "open", open_file)
    assert not [path for path in bench.disk.paths() if path.startswith("chunks/")]


async def test_deletion_does_not_wait_for_a_slow_disk(monkeypatch):
    """The journal records the deletion. A handle cannot be reused until its file is removed."""
    monkeypatch.setattr(store_module, "REMOVAL_WAIT_S", 0.01)
    bench = Bench()
    go_on = trio.Event()

    async def run_blocking(work):
        await go_on.wait()
        work()

    bench.run_blocking = run_blocking
    await bench.format()
    async with bench.store() as store:
        store.create(5, 1)
        write(store, 5, 0, b"old")
        assert await store.delete([(5, 1)]) == [5]
        assert store.version(5) is None
        assert refused(lambda: store.create(5, 2)) is Code.BUSY
        incoming = store.stage(5, 2)
        incoming.add(memoryview(b"new"))
        assert await refused_later(incoming.commit()) is Code.BUSY
        incoming.close()
        go_on.set()
        await trio.testing.wait_all_tasks_blocked()
        store.create(5, 2)
        write(store, 5, 0, b"new", version=2)
    async with bench.store() as store:
        assert await content(store, 5) == b"new"
