"""Containers: contents, eviction order and crash recovery."""

import random
from copy import deepcopy

import pytest
import trio
from tidefs.client.cache_format import LOCAL_VERSIONS
from tidefs.client.coda.disconnected.hoarded_copies import HoardedCopies
from tidefs.client.coda.tree.tree import Tree
from tidefs.client.servers.future import settled
from tidefs.client.wholefile import durability, space
from tidefs.client.wholefile.container import Container, checksum_read
from tidefs.client.wholefile.container_files import ContainerFiles
from tidefs.client.wholefile.idle import NO_HOARD
from tidefs.client.wholefile.opening import open_containers
from tidefs.client.wholefile.store import new_containers
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CONTAINER_PIECE_BYTES, KIB, MIB
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

NOW = 1234


@pytest.fixture(params=["real", "simulated"])
def disk(request, tmp_path):
    if request.param == "real":
        return RealDisk(str(tmp_path))
    return CrashDisk(SimulatedRandomness("containers"))


@pytest.fixture
def crashing():
    return CrashDisk(SimulatedRandomness("crashing"))


async def opened(disk, cluster="ours", capacity_bytes=10 * MIB, offline=None):
    return await open_containers(disk, cluster, capacity_bytes, offline)


class Work:
    """The ``OfflineWork`` of an empty log."""

    ancestors, hoard = None, NO_HOARD
    copies = HoardedCopies(MemoryKeyValue(), Tree(MemoryKeyValue(), (), tuple))

    def __init__(self, *, is_offline):
        self.is_offline = lambda: is_offline
        self.told = []

    def stores(self, inode):
        return False

    def needs(self, inode, version):
        return False

    def reserve(self):
        pass

    def report(self, inode, path, detail):
        self.told.append((inode, path))


async def fetched(containers, inode, content, version=1):
    """Create a container in the state that it has after a fetch from the servers."""
    container = containers.make(inode, version)
    if content:
        container.put(0, [content])
    containers.prefer(container)
    containers.settle(container, version, await checksum_read(container))
    return container


async def read(container, offset=0, length=1 << 40):
    return bytes(await settled(container.read(offset, length)))


async def test_bytes(disk):
    containers = await opened(disk)
    container = containers.make(7, 1)
    assert await read(container) == b""
    container.write(3, b"defg", NOW)
    assert await read(container) == b"\0\0\0defg"
    assert (container.size, container.changed, container.is_whole) == (7, True, False)
    container.write(0, b"abcd", NOW)
    assert container.is_whole
    assert await read(container, 2, 3) == b"cde"
    container.truncate(4, NOW)
    container.truncate(6, NOW)
    assert await read(container) == b"abcd\0\0"
    container.write(4, b"ef", NOW)
    container.zero(1, 3, NOW)
    assert await read(container) == b"a\0\0def"
    assert containers.space.bytes == 4
    assert (container.seek(0, True), container.seek(0, False), container.seek(1, True)) == (0, 1, 3)


async def test_a_container_closed_during_a_sync_keeps_its_file_open(disk, monkeypatch):
    containers, sync, found = await opened(disk, offline=Work(is_offline=True)), Container.sync, []
    container = containers.make(7, 1)
    container.write(0, b"bytes", NOW)

    async def closed_meanwhile(self):
        containers.settle(self, LOCAL_VERSIONS + 1, await checksum_read(self))
        containers.prefer(self)
        containers.leave(self)
        found.append(self.file.descriptor is not None)
        await sync(self)

    monkeypatch.setattr(Container, "sync", closed_meanwhile)
    await durability.keep_open(containers)
    assert found == [True]


async def test_other_tasks_run_while_a_large_checksum_is_computed(disk):
    containers = await opened(disk)
    container = containers.make(7, 1)
    container.write(0, bytes(8 * CONTAINER_PIECE_BYTES), NOW)
    turns = 0

    async def work():
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await checksum_read(container)
        nursery.cancel_scope.cancel()
    assert turns > 4


async def test_a_container_is_found_after_a_restart(disk):
    containers = await opened(disk)
    first = await fetched(containers, 7, b"seven", version=3)
    containers.leave(first)
    await fetched(containers, 8, b"eight")  # still open when the mount ends
    again = await opened(disk)
    for inode, version, content in ((7, 3, b"seven"), (8, 1, b"eight")):
        found = again.newest(inode)
        assert (found.version, found.size, found.changed) == (version, 5, False)
        again.enter(found)
        assert await again.verify(found)
        assert await read(found) == content
    assert again.newest(9) is None
    assert again.space.bytes == 10


async def test_a_container_that_has_only_grown_is_cut_back_to_its_version(disk):
    (await fetched(await opened(disk), 7, b"seven")).write(5, b"teen", NOW)
    again = await opened(disk)
    found = again.newest(7)
    assert await again.verify(found)
    assert (await read(found), found.file_bytes()) == (b"seven", 5)


async def test_a_container_changed_in_place_fails_verification(disk):
    containers = await opened(disk)
    for inode, offset in ((7, 0), (8, 4)):
        container = await fetched(containers, inode, b"seven")
        container.write(offset, b"SS", NOW)
    again = await opened(disk)
    for inode in (7, 8):
        found = again.newest(inode)
        again.enter(found)
        assert not await again.verify(found)
        again.leave(found)
        assert again.newest(inode) is None
    assert again.space.bytes == 0
    assert disk.names("c") == []


async def test_many_pieces(disk):
    content = random.Random(1).randbytes(2 * CONTAINER_PIECE_BYTES + 5)
    containers = await opened(disk)
    await fetched(containers, 7, content)
    found = (await opened(disk)).newest(7)
    found.openings += 1
    assert found.checksum == await checksum_read(found)
    assert await read(found) == content


async def test_the_least_recently_used_are_evicted_first(disk):
    containers = await opened(disk, capacity_bytes=100)
    first, second, third = [await fetched(containers, inode, bytes(30)) for inode in (1, 2, 3)]
    for container in (first, second, third):
        containers.leave(container)
    containers.enter(first)
    fourth = await fetched(containers, 4, bytes(30))
    assert containers.newest(2) is None
    assert containers.newest(3) is third
    fourth.write(30, bytes(200), NOW)
    assert containers.newest(3) is None
    assert containers.newest(1) is first, "somebody reads it"
    containers.leave(fourth)
    assert containers.newest(4) is fourth, "no server has it"
    assert containers.changed(4) == containers.index.all_changed() == [fourth]
    assert containers.space.bytes == 30 + 230


async def test_the_number_of_containers_is_limited(disk, monkeypatch):
    disk.make_directory("c")
    monkeypatch.setattr(space, "COUNT_MAX", 3)
    containers = new_containers(disk, 10 * MIB, None)
    found = [await fetched(containers, inode, b"small") for inode in range(1, 6)]
    for container in found:
        containers.leave(container)
    assert containers.inodes() == [3, 4, 5]
    containers.enter(found[4])
    again = await fetched(containers, 6, b"small")
    containers.leave(again)
    assert containers.inodes() == [3, 4, 5, 6], "one is open"


async def test_unpublished_changes_are_tracked(disk):
    containers = await opened(disk)
    changes = (
        lambda one: one.write(0, b"S", NOW),
        lambda one: one.truncate(3, NOW),
        lambda one: one.zero(0, 2, NOW),
    )
    for inode, change in enumerate(changes, 1):
        container = await fetched(containers, inode, b"seven")
        assert containers.index.all_changed() == []
        change(container)
        change(container)
        assert containers.index.all_changed() == containers.changed(inode) == [container]
        if inode > 1:
            containers.settle(container, 2, None)
        else:
            containers.space.drop(container)
    assert containers.index.all_changed() == []


async def test_each_session_keeps_its_version(disk):
    containers = await opened(disk)
    old = await fetched(containers, 7, b"old", version=1)
    new = await fetched(containers, 7, b"new", version=2)
    assert containers.newest(7) is new
    containers.leave(new)
    assert await read(old) == b"old"
    old.write(0, b"O", NOW)
    containers.prefer(old)
    assert containers.newest(7) is old
    assert containers.space.bytes == 3, "nobody needs the other one any more"
    containers.settle(old, 3, await checksum_read(old))
    containers.leave(old)
    assert (await opened(disk)).newest(7).version == 3


async def test_two_containers_of_one_version_do_not_share_a_file(disk):
    """One container was fetched while the other was being published."""
    containers = await opened(disk)
    first = await fetched(containers, 7, b"same", version=2)
    second = await fetched(containers, 7, b"same", version=2)
    containers.leave(first)
    assert await read(second) == b"same"
    second.write(0, b"S", NOW)
    containers.settle(second, 3, await checksum_read(second))


async def test_an_old_version_is_deleted_with_its_last_session(disk):
    containers = await opened(disk)
    old = await fetched(containers, 7, b"old", version=1)
    new = await fetched(containers, 7, b"new", version=2)
    containers.leave(old)
    assert len(disk.names("c")) == 1
    containers.leave(new)
    assert containers.newest(7) is new
    containers.forget(7)
    assert disk.names("c") == []


async def test_a_container_with_holes_is_not_found_after_a_restart(disk):
    containers = await opened(disk)
    container = containers.make(7, 1)
    container.put(0, [b"x"])
    container.resize(1 << 20)
    containers.prefer(container)
    containers.settle(container, 1, 0)
    assert await read(container, 0, 3) == b"x\0\0"
    assert containers.space.bytes == 1
    containers.leave(container)
    assert containers.newest(7) is container
    assert (await opened(disk)).newest(7) is None
    assert disk.names("c") == []


async def test_synced_data_survives_a_machine_crash(crashing):
    containers = await opened(crashing)
    container = await fetched(containers, 7, b"first", version=4)
    container.write(0, b"F", NOW)
    await durability.keep(containers, container)
    container.write(5, b" and more", NOW)
    await durability.keep(containers, container)
    unsynced = containers.make(8, 1)
    unsynced.write(0, b"not synced", NOW)
    crashing.crash(SimulatedRandomness("crash"))
    again = await opened(crashing)
    (left,) = again.index.left
    assert (left.inode, left.version, left.changed) == (7, 4, True)
    assert await read(left) == b"First and more"
    assert again.newest(8) is None
    again.settle(left, 5, await checksum_read(left))
    assert (await opened(crashing)).index.left == []


async def test_after_a_crash_a_container_is_correct_or_discarded(crashing):
    """The disk may have any part of what was written and not synced."""
    for seed in range(30):
        containers = await opened(crashing)
        contents = {inode: bytes([inode, seed]) * 5 * KIB for inode in range(1, 9)}
        for inode, content in contents.items():
            containers.leave(await fetched(containers, inode, content, version=seed + 1))
        crashing.crash(SimulatedRandomness(f"crash {seed}"))
        again = await opened(crashing)
        for inode in contents:
            found = again.newest(inode)
            if found is not None:
                again.enter(found)
                if await again.verify(found):
                    assert await read(found) == bytes([inode, found.version - 1]) * 5 * KIB
                again.leave(found)


async def test_the_cache_directory_of_another_cluster_is_reset(disk):
    containers = await opened(disk)
    await fetched(containers, 7, b"ours")
    theirs = await opened(disk, cluster="theirs")
    assert theirs.newest(7) is None
    assert (await opened(disk)).newest(7) is None
    assert disk.names("c") == []


async def test_synced_changes_are_quarantined_when_the_cache_is_reset(disk, caplog):
    containers = await opened(disk)
    container = await fetched(containers, 7, b"ours")
    container.write(0, b"O", NOW)
    await durability.keep(containers, container)
    theirs = await opened(disk, cluster="theirs")
    assert theirs.index.left == []
    assert "aside/inode-7.1" in caplog.text
    assert disk.names("aside") == ["inode-7.1"]


async def test_a_damaged_cache_directory_is_reset(disk):
    containers = await opened(disk)
    await fetched(containers, 7, b"ours")
    for path in ("identity", "identity.copy"):
        file = disk.open(path)
        file.truncate(5)
        file.close()
    assert (await opened(disk)).newest(7) is None
    disk.open("c/what is this", create=True).close()
    disk.open("c/1.2.3", create=True).close()
    disk.open("c/kept.x", create=True).close()
    assert (await opened(disk)).space.bytes == 0
    assert disk.names("c") == []


async def test_a_full_disk_evicts_what_it_can():
    disk = CrashDisk(SimulatedRandomness("full"), capacity_bytes=40 * KIB)
    containers = await opened(disk)
    for inode in range(1, 4):
        containers.leave(await fetched(containers, inode, bytes(8 * KIB)))
    container = containers.make(9, 1)
    container.write(0, bytes(24 * KIB), NOW)
    assert containers.newest(1) is None
    with pytest.raises(TideError) as caught:
        container.write(24 * KIB, bytes(20 * KIB), NOW)
    assert caught.value.code is Code.NO_SPACE


async def test_synced_local_only_versions_survive_a_machine_crash(crashing):
    containers = await opened(crashing)
    old = await fetched(containers, 7, b"old", version=LOCAL_VERSIONS + 1)
    containers.leave(old)
    (await durability.sync(containers))()
    new = await fetched(containers, 7, b"new", version=LOCAL_VERSIONS + 2)
    containers.leave(new)
    synced = await durability.sync(containers)
    assert len(crashing.names("c")) == 2, "the log on the disk may still name the old one"
    crashing.crash(SimulatedRandomness("crash"))
    again = await opened(crashing)
    assert [one.version - LOCAL_VERSIONS for one in again.index.local_only()] == [1, 2]
    assert [await again.verify(one) for one in again.index.local_only()] == [True, True]
    synced()
    assert len(crashing.names("c")) == 1


async def test_bytes_whose_sync_has_failed_are_written_again(crashing):
    containers = await opened(crashing)
    container = await fetched(containers, 7, b"work", version=LOCAL_VERSIONS + 1)
    containers.leave(container)
    crashing.failing.add(container.path)
    with pytest.raises(TideError):
        await durability.sync(containers)
    crashing.failing.clear()
    await durability.sync(containers)
    crashing.crash(SimulatedRandomness("crash"))
    (found,) = (await opened(crashing)).index.local_only()
    assert await read(found) == b"work"


@pytest.mark.parametrize("step", [(Container, "sync"), (ContainerFiles, "sync_names")])
async def test_a_cancelled_sync_leaves_its_work_to_the_next(crashing, step, monkeypatch):
    containers = await opened(crashing)
    containers.leave(await fetched(containers, 7, b"work", version=LOCAL_VERSIONS + 1))

    async def interrupted(_):
        scope.cancel()
        await trio.lowlevel.checkpoint()

    with monkeypatch.context() as patch, trio.CancelScope() as scope:
        patch.setattr(*step, interrupted)
        await durability.sync(containers)
    assert scope.cancelled_caught
    await durability.sync(containers)
    for seed in range(8):
        disk = deepcopy(crashing)
        disk.crash(SimulatedRandomness(f"crash {seed}"))
        assert [await read(found) for found in (await opened(disk)).index.local_only()] == [b"work"]


async def test_damaged_local_only_data_is_quarantined(disk):
    containers = await opened(disk)
    containers.leave(await fetched(containers, 7, b"work", version=LOCAL_VERSIONS + 1))
    (name,) = disk.names("c")
    file = disk.open(f"c/{name}")
    file.write(0, [b"W"])
    file.close()
    again = await opened(disk, offline=Work(is_offline=False))
    found = again.newest(7)
    again.enter(found)
    assert not await again.verify(found)
    again.leave(found)
    assert again.offline.told == [(7, "aside/inode-7.1")]
    assert disk.names("aside") == ["inode-7.1"]
    assert again.newest(7) is None
