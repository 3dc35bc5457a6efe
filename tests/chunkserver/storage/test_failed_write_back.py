"""Failed write-back: the kernel reports the error once, to open descriptors, and drops the
pages."""

import pytest
import trio
from tidefs.chunkserver.storage import chunk_table
from tidefs.chunkserver.storage.chunk_format import DAMAGED, chunk_path
from tidefs.chunkserver.storage.journal import Journal
from tidefs.chunkserver.storage.journal_format import JOURNAL, Kind, number_body, segment_path
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.tests.chunkserver.store_bench import (
    BLOCK,
    SETTINGS,
    Bench,
    content,
    nothing_soon,
    refused_later,
    write,
)
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

pytestmark = pytest.mark.usefixtures("small_journal_syncs")


class ForgetfulDisk(CrashDisk):
    """Pages whose write-back failed are clean and readable, but are lost at a power failure.

    A later open sees no error, as on Linux once the inode has been evicted from memory.
    """

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self.opened = []

    def open(self, path, *, create=False):
        file = super().open(path, create=create)
        self.opened.append((path, file))
        return file

    def fail_write_back(self, path) -> None:
        self._files[path].dirty.clear()

        async def sync():
            raise TideError(Code.DEVICE_ERROR, f"syncing {path}")

        for opened_as, file in self.opened:
            if opened_as == path:
                file.sync, file.sync_nowait = sync, lambda: False


def forgetful(bench: Bench) -> ForgetfulDisk:
    bench.disk = ForgetfulDisk(bench.faults)
    return bench.disk


def journal_on(disk: CrashDisk) -> Journal:
    return Journal(disk, 9, 5 * MIB)


async def test_a_file_with_bytes_that_are_not_synced_stays_open(monkeypatch):
    monkeypatch.setattr(chunk_table, "FILES_MAX", 4)
    bench = Bench()
    disk = forgetful(bench)
    await bench.format()
    async with bench.store("kill") as store:
        for handle in range(1, 20):
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 3 * BLOCK)
        disk.fail_write_back(chunk_path(1))
        assert await refused_later(store.sync(1)) is Code.DEVICE_ERROR
        for handle in range(2, 20):
            await store.sync(handle)


async def test_a_header_that_cannot_be_synced_is_reported_as_damage():
    """Until the chunk is replaced, the journal must retain its records, and therefore grows."""
    bench = Bench()
    disk = forgetful(bench)
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        write(store, 5, 0, b"x" * 3 * BLOCK)
        await store.sync(5)
        disk.fail_write_back(chunk_path(5))
        await store.checkpointer.flush(idle_ns=0)
        assert [(damage.handle, damage.version) for damage in bench.damage] == [(5, 1)]
        await store.delete([(5, 1)])
        await store.checkpointer.checkpoint_all()
        assert store.journal.trimmable(store.journal.last) is False


async def test_writers_wait_when_too_many_files_must_stay_open(monkeypatch):
    monkeypatch.setattr(chunk_table, "FILES_MAX", 4)
    bench = Bench()
    bench.settings = SETTINGS._replace(files_max=8)
    await bench.format()
    async with bench.store("kill") as store:
        for handle in range(1, 20):
            store.create(handle, 1)
            write(store, handle, 0, b"x" * 3 * BLOCK)
        assert store.checkpointer.is_overloaded()
        with trio.fail_after(10):
            await store.checkpointer.wait_not_overloaded()
        assert len(store.table.files) <= 8


async def test_unsynced_data_of_a_killed_server_is_rewritten_before_a_sync():
    bench = Bench()
    disk = forgetful(bench)
    await bench.format()
    async with bench.store("kill") as store:
        store.create(5, 1)
        await store.journal.wait_synced(write(store, 5, 0, b"x" * 3 * BLOCK))
        disk.fail_write_back(chunk_path(5))
    async with bench.store("crash") as store:
        await store.sync(5, 1)
    async with bench.store() as store:
        assert await content(store, 5) == b"x" * 3 * BLOCK
    assert not bench.damage


async def test_journal_records_are_durable_after_a_failed_sync_and_a_restart():
    """The next start reads the records from the page cache and treats them as durable."""
    disk = ForgetfulDisk(SimulatedRandomness("disk"))
    disk.make_directory(JOURNAL)
    await disk.sync_directory("")
    await journal_on(disk).create()
    journal = journal_on(disk)
    await journal.read()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(journal.run, nothing_soon)
        for number in range(10):
            journal.append(Kind.CREATE, 1, [number_body(number)])
        await journal.wait_synced(journal.last)
        for number in range(10, 400):
            journal.append(Kind.CREATE, 1, [number_body(number)])
        nursery.cancel_scope.cancel()
    disk.fail_write_back(segment_path(1))
    disk.kill()
    assert len((await journal_on(disk).read()).records) == 400
    disk.crash(SimulatedRandomness("crash"))
    assert len((await journal_on(disk).read()).records) == 400


async def test_an_unreadable_header_moves_the_file_to_the_damaged_directory(monkeypatch):
    """The other chunks are served, and the metaserver re-replicates this one."""
    bench = Bench()
    await bench.format()
    async with bench.store() as store:
        for handle in (5, 6):
            store.create(handle, 1)
            write(store, handle, 0, b"x")
    open_file = bench.disk.open

    def open_unreadable(path, *, create=False):
        file = open_file(path, create=create)

        async def read(offset, length):
            raise TideError(Code.DEVICE_ERROR, f"reading {path}")

        if path == chunk_path(5):
            file.read = read
        return file

    monkeypatch.setattr(bench.disk, "open", open_unreadable)
    async with bench.store() as store:
        await store.inventory.load(5)  # its first use
        assert [report.handle for report in store.reports()] == [6]
        assert bench.disk.names(DAMAGED) == ["0000000000000005"]
