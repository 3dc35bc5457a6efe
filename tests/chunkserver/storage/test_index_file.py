"""The index file says what the headers say, and a start that has it opens no idle chunk."""

from copy import deepcopy

import pytest
import trio
from tidefs.chunkserver.storage import durability, index_file
from tidefs.chunkserver.storage.chunk_format import CHUNKS, chunk_path
from tidefs.chunkserver.storage.index_file import INDEX, IndexFile
from tidefs.fs.messages.chunk import VERSION_MAX
from tidefs.tests.chunkserver.disks_bench import in_virtual_time
from tidefs.tests.chunkserver.store_bench import Bench, content, write
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.tiers import full


@pytest.fixture(autouse=True)
def small_disk_images(monkeypatch):
    monkeypatch.setattr("tidefs.chunkserver.storage.journal.preallocate", lambda *_: None)


@pytest.fixture
def opened(monkeypatch):
    """The chunk files that are opened."""
    paths, open_file = set(), CrashDisk.open

    def noting(disk, path, **options):
        if path.startswith(CHUNKS):
            paths.add(path)
        return open_file(disk, path, **options)

    monkeypatch.setattr(CrashDisk, "open", noting)
    return paths


async def create(store, handles):
    for handle in handles:
        store.create(handle, 1)
        write(store, handle, 0, b"%d" % handle)
        await store.sync(handle)


async def install_copy(store, handle, version):
    staged = store.stage(handle, version)
    staged.add(memoryview(b"copy"))
    await staged.commit()


async def reports_after_start(bench, disk):
    restarted = Bench()
    restarted.disk, restarted.corrected = disk, bench.corrected
    async with restarted.store("kill") as store:
        await store.inventory.complete.wait()
        return store.reports()


@pytest.mark.parametrize("end", ["stop", "kill", "crash"])
def test_a_start_opens_only_the_chunks_that_were_in_use(end, opened):
    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store(end) as store:
            await create(store, range(1, 101))
            await trio.sleep(3 * durability.FLUSH_S)
            await create(store, [101])
            await install_copy(store, 102, 5)
        opened.clear()
        async with bench.store() as store:
            assert opened <= {chunk_path(101), chunk_path(102)}
            assert [report.version for report in store.reports()] == [1] * 101 + [5]
            assert await content(store, 100) == b"100"
        assert not bench.corrected

    in_virtual_time(main)


@pytest.mark.parametrize("seed", [0, *map(full, range(1, 10))])
def test_after_a_power_loss_at_any_moment_the_index_agrees_with_the_headers(seed, monkeypatch):
    monkeypatch.setattr(durability, "TRIM_RECORDS", 1)
    monkeypatch.setattr(index_file, "SLACK_BYTES", 400)
    bench, images = Bench(seed, latency_s=0.01), []
    wait_for_device = CrashDisk.wait_for_device

    async def losing_power(disk):
        if disk is bench.disk:
            images.append(deepcopy(disk))
        await wait_for_device(disk)

    async def trimming(store):
        while True:
            await trio.sleep(bench.random.uniform(0, 0.05))
            await store.checkpointer.flush(idle_ns=bench.random.choice([0, 10**12]))

    async def main():
        await bench.format()
        async with bench.store() as store, trio.open_nursery() as nursery:
            await create(store, [1, 2, 3])
            monkeypatch.setattr(CrashDisk, "wait_for_device", losing_power)
            nursery.start_soon(trimming, store)
            await install_copy(store, 4, 7)
            await store.set_version(1, 1, 2, -1)
            await install_copy(store, 2, 8)
            await store.delete([(3, VERSION_MAX)])
            for block in range(3):  # unsynced data, across checkpoints
                write(store, 1, (block + 1) << 16, b"x", version=2)
                await trio.sleep(0.03)
            await create(store, [5])
            nursery.cancel_scope.cancel()
        for image in images:
            image.crash(bench.faults)
            image.latency_s = 0
            bare = deepcopy(image)
            bare.remove(INDEX)
            assert await reports_after_start(bench, image) == await reports_after_start(bench, bare)
            assert not bench.corrected

    in_virtual_time(main)
    assert len(images) > 20


def test_an_index_that_a_release_without_one_has_left_behind_is_ignored(monkeypatch):
    async def save_nothing(index_file, needed):
        pass

    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store() as store:
            await create(store, [1, 2])
        with monkeypatch.context() as patch:
            patch.setattr(IndexFile, "save", save_nothing)
            async with bench.store() as store:
                await store.set_version(1, 1, 2, -1)
        async with bench.store() as store:
            assert [report.version for report in store.reports()] == [2, 1]

    in_virtual_time(main)


def test_files_that_were_changed_behind_the_index_are_corrected():
    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store() as store:
            await create(store, [1, 2, 3, 4])
        old = {handle: bench.disk.content(chunk_path(handle)) for handle in (1, 3)}
        async with bench.store() as store:
            await store.set_version(1, 1, 2, -1)
            await store.delete([(3, VERSION_MAX)])
        for handle, data in old.items():
            bench.disk.open(chunk_path(handle), create=True).write(0, [data])
        bench.disk.remove(chunk_path(2))
        async with bench.store() as store:
            assert sorted(bench.corrected) == [2, 3]
            await store.inventory.load(1)
            await store.inventory.load(4)
        assert sorted(bench.corrected) == [1, 2, 3]
        async with bench.store() as store:
            versions = {report.handle: report.version for report in store.reports()}
            assert versions == {1: 1, 3: 1, 4: 1}

    in_virtual_time(main)


def test_a_mass_deletion_shrinks_the_file(monkeypatch):
    monkeypatch.setattr(index_file, "SLACK_BYTES", 0)

    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store() as store:
            await create(store, range(1, 41))
        before = len(bench.disk.content(INDEX))
        async with bench.store() as store:
            await store.delete([(handle, VERSION_MAX) for handle in range(2, 41)])
        assert len(bench.disk.content(INDEX)) < before / 10

    in_virtual_time(main)
