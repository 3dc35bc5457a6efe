"""A disk that fails a write-back late gives no wrong byte to a program or to the servers."""

import os
import random

import pytest
import trio
from tidefs.client.cache_format import LOCAL_VERSIONS
from tidefs.client.servers.future import settled
from tidefs.client.wholefile import adoption, durability
from tidefs.client.wholefile.checksums import SPARSE, StreamChecksum, checksum_of_all
from tidefs.client.wholefile.container import checksum_read
from tidefs.client.wholefile.frozen import frozen
from tidefs.client.wholefile.opening import open_containers
from tidefs.client.wholefile.store import new_containers
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CACHE_SYNC_DELAY_MS, KIB, MIB
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

from .file_calls import RW, close, open_file, put, read, read_file

SIZES = [100, 40 * KIB, MIB + 100]
OLD = b"old"


def content_of(size):
    return random.Random(size).randbytes(size)


@pytest.fixture
def disk():
    return CrashDisk(SimulatedRandomness("failing"))


def fail(disk, *, evicts=True):
    """Fail the write-back of all containers."""
    assert [disk.fail_write_back(path) for path in disk.unsynced_paths() if path[:2] == "c/"]
    if evicts:
        disk.evict()


async def is_refused(call):
    with pytest.raises(TideError) as caught:
        await call
    return caught.value.code is Code.DEVICE_ERROR


# --- changed files


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("flags", [RW | os.O_TRUNC, RW, RW | os.O_APPEND])
@pytest.mark.parametrize("way", ["fsync", "fsync=publish", "close", "write-back log", "release"])
async def test_lost_writes_give_an_error_and_are_never_published(
    autojump_clock, disk, cluster, on, size, flags, way
):
    options = {"fsync_publishes": way == "fsync=publish", "write_back": way == "write-back log"}
    async with on("afs", disk=disk, **options) as mount:
        reports = []
        mount.containers.quarantine.watchers.append(lambda *report: reports.append(report))
        inode = await put(mount, OLD)
        handle = await open_file(mount, flags=flags)
        await mount.write(handle, 0, content_of(size), append=bool(flags & os.O_APPEND))
        fail(disk)
        if way != "release":
            is_synced = way.startswith("fsync")
            assert await is_refused(
                mount.fsync(handle, False) if is_synced else mount.flush(handle)
            )
            assert await is_refused(read(mount, handle))
            assert await is_refused(mount.write(handle, 0, b"more"))
            assert await read_file(mount) == OLD  # through another descriptor
        await mount.release(handle)
        ((reported, path, cause),) = reports
        assert (reported, disk.exists(path)) == (inode, True)
        assert "has lost data" in cause
        if way == "release":  # no call has received the error
            assert await is_refused(mount.vfs.close())
        assert await read_file(mount) == OLD
    assert cluster.content(inode) == OLD


async def test_a_restart_does_not_publish_a_synced_file_whose_later_writes_have_failed(disk):
    cache = await open_containers(disk, "ours", MIB, None)
    container = cache.make(7, 1)
    container.write(0, b"synced", 1)
    await durability.keep(cache, container)
    container.write(6, b" and lost", 2)
    fail(disk)
    assert await is_refused(durability.keep(cache, container))
    disk.kill()
    assert (await open_containers(disk, "ours", MIB, None)).index.left == []
    assert disk.names("aside") == ["inode-7.1"]


async def test_a_frozen_view_is_checked(disk):
    cache = await open_containers(disk, "ours", MIB, None)
    container = cache.make(7, 1)
    container.write(0, b"bytes", 1)
    with frozen(cache, container) as view:
        fail(disk)
        assert await is_refused(settled(view.read(0, 5)))


# --- clean copies


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("evicts", [False, True])
@pytest.mark.parametrize("moment", ["open", "closed", "descriptor closed"])
async def test_a_lost_copy_is_fetched_again(autojump_clock, disk, on, size, moment, evicts):
    async with on("nfs") as writer, on("afs", disk=disk) as mount:
        await put(writer, content_of(size))
        if moment == "descriptor closed":
            mount.containers.space.descriptors.limit(8)
        handle = await open_file(mount, flags=os.O_RDONLY)
        if moment != "open":
            await close(mount, handle)
        fail(disk, evicts=evicts)
        if moment != "open":
            handle = await open_file(mount, flags=os.O_RDONLY)
        disk.evict()
        assert await read(mount, handle) == content_of(size)
        await close(mount, handle)
        assert len(disk.names("c")) == 1


async def test_a_copy_with_a_bad_sector_is_fetched_again(autojump_clock, disk, on):
    async with on("afs", disk=disk) as mount:
        await put(mount, content_of(40 * KIB))
        disk.spoil(f"c/{disk.names('c')[0]}", 5000)
        assert await read_file(mount) == content_of(40 * KIB)


async def test_a_lost_copy_is_no_base_for_a_write(autojump_clock, disk, cluster, on):
    async with on("afs", disk=disk) as mount:
        mount.containers.space.descriptors.limit(8)
        inode = await put(mount, content_of(40 * KIB))
        fail(disk)
        handle = await open_file(mount)
        await mount.write(handle, 0, b"new")
        await close(mount, handle)
    assert cluster.content(inode) == b"new" + content_of(40 * KIB)[3:]


async def test_a_reader_never_gets_a_later_version_for_its_lost_copy(autojump_clock, disk, on):
    async with on("nfs") as writer, on("afs", disk=disk) as mount:
        await put(writer, OLD)
        handle = await open_file(mount, flags=os.O_RDONLY)
        other = await open_file(writer)
        await writer.write(other, 0, b"new")
        await close(writer, other)
        fail(disk)
        assert await is_refused(read(mount, handle))
        await close(mount, handle)
        assert await read_file(mount) == b"new"


async def cached(disk, version=1):
    """A cache with one closed container."""
    cache = await open_containers(disk, "ours", MIB, None)
    container = cache.make(7, version)
    container.put(0, [OLD])
    cache.prefer(container)
    cache.settle(container, version, checksum_of_all(OLD))
    cache.leave(container)
    return cache, container


async def test_a_copy_that_a_restart_has_verified_is_still_watched(disk):
    await cached(disk)
    disk.kill()
    cache = await open_containers(disk, "ours", MIB, None)
    cache.enter(container := cache.newest(7))
    assert await cache.verify(container)
    fail(disk)
    assert await is_refused(settled(container.read(0, 3)))


@pytest.mark.parametrize("version", [1, LOCAL_VERSIONS + 1])
async def test_a_restart_does_not_trust_pages_whose_error_was_reported(disk, version):
    cache, container = await cached(disk, version)
    cache.enter(container)
    fail(disk, evicts=False)
    assert container.content() is None
    disk.kill()
    cache = await open_containers(disk, "ours", MIB, None)
    cache.enter(container := cache.newest(7))
    assert not await cache.verify(container)


@pytest.mark.parametrize("is_from_earlier_release", [False, True])
async def test_a_successor_watches_what_its_predecessor_has(disk, is_from_earlier_release):
    cache, container = await cached(disk)
    cache.enter(container)
    container.write(0, b"new", 1)
    record = adoption.export(cache, [container])
    if is_from_earlier_release:
        record.containers[0].file_state = None
    successor = new_containers(disk, MIB, None)
    adoption.inherit(successor, record)
    container.close()
    fail(disk)
    assert await is_refused(settled(successor.newest(7).read(0, 3)))


async def test_the_kernel_reads_only_synced_files(autojump_clock, disk, nursery):
    cache, container = await cached(disk)
    nursery.start_soon(cache.space.descriptors.sync_forever)
    cache.enter(container)
    assert container.descriptor() is None
    await trio.sleep(1)
    assert disk.unsynced_paths() == []


async def test_a_closed_file_is_synced_late_and_then_closed(autojump_clock, disk, nursery):
    cache, container = await cached(disk)
    nursery.start_soon(cache.space.descriptors.sync_forever)
    await trio.sleep(CACHE_SYNC_DELAY_MS / 1000 - 1)
    assert disk.unsynced_paths() == [container.path]
    await trio.sleep(2)
    assert (disk.unsynced_paths(), container.file.descriptor) == ([], None)


async def test_the_loss_of_quarantined_data_is_reported(autojump_clock, disk, nursery):
    cache, container = await cached(disk)
    reports = []
    cache.quarantine.watchers.append(lambda *report: reports.append(report[:2]))
    cache.enter(container)
    container.write(0, b"new", 1)
    path = cache.quarantine.add(container)
    assert disk.fail_write_back(path)
    disk.evict()
    nursery.start_soon(cache.space.descriptors.sync_forever)
    await trio.sleep(CACHE_SYNC_DELAY_MS / 1000 + 1)
    assert reports == [(7, path)]


@pytest.mark.parametrize("parts", [[], [b"a"], [b"a", 3 * MIB, b"b" * 2 * MIB, MIB + 1], [5 * MIB]])
@pytest.mark.parametrize("is_sparse", [False, True])
async def test_a_stream_has_the_checksum_of_its_container(disk, parts, is_sparse):
    container = (await open_containers(disk, "ours", MIB, None)).make(7, 1)
    checksum = StreamChecksum(is_sparse=is_sparse)
    for part in checksum.passing(parts):
        if isinstance(part, int):
            container.resize(container.size + part)
        else:
            container.put(container.size, [part])
    assert checksum.value() == await checksum_read(container, sparse=is_sparse)
    assert (checksum.value() >= SPARSE) is is_sparse
