"""The syncs and requests that writes need."""

from collections import defaultdict

import pytest
import trio
from tidefs.chunkserver.storage.durability import FLUSH_S
from tidefs.client.modlog import write_back
from tidefs.client.modlog.cluster_space import ClusterSpace
from tidefs.fs.limits import KIB, MIB, WRITE_BACK_SPACE_TTL_MS

from ..harness.crash_disk import CrashDisk, CrashFile
from ..harness.network import Weather
from ..harness.stage import play


@pytest.fixture(autouse=True)
def small_disks(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)


@pytest.fixture
def syncs(monkeypatch):
    """By disk, the path of each sync of a file or a directory."""
    found = defaultdict(list)
    sync, sync_directory = CrashFile.sync, CrashDisk.sync_directory

    async def of_file(file):
        found[file._disk].append(file._path)
        await sync(file)

    async def of_directory(disk, path):
        found[disk].append(path)
        await sync_directory(disk, path)

    monkeypatch.setattr(CrashFile, "sync_nowait", lambda _: False)
    monkeypatch.setattr(CrashFile, "sync", of_file)
    monkeypatch.setattr(CrashDisk, "sync_directory", of_directory)
    return found


async def synced_file(user, name):
    file = await user.create((b"top", name), 0o644)
    await file.write(0, b"x" * 100 * KIB)
    await file.fsync()
    await file.close()


async def warm_mount(stage, mode="strict"):
    user = await stage.mount("c0", mode)
    await user.mkdir((b"top",), 0o755)
    for name in b"a", b"b", b"c":
        await synced_file(user, name)
    return user


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_a_small_synced_file_needs_one_sync_of_each_replica(syncs, mode):
    async def scene(stage):
        user, count = await warm_mount(stage, mode), 32
        await trio.sleep(3 * FLUSH_S)
        syncs.clear()
        disks = [server.disk for server in stage.cluster.chunkservers]
        for number in range(count):
            await synced_file(user, b"%d" % number)
        for disk in disks:  # a timer also stores the server generation
            assert sum(path.startswith(("journal", "chunks")) for path in syncs[disk]) == count
        await trio.sleep(3 * FLUSH_S)
        for disk in disks:
            assert 3 * count < len(syncs[disk]) <= 3.25 * count

    play(scene, chunkservers=2, replicas=2)


def test_fsync_does_not_wait_for_the_free_space(monkeypatch):
    async def scene(stage):
        user, queried = await warm_mount(stage), trio.Event()

        async def unanswered(_):
            queried.set()
            await trio.sleep_forever()

        await trio.sleep(2 * WRITE_BACK_SPACE_TTL_MS / 1000)
        monkeypatch.setattr(ClusterSpace, "query", unanswered)
        await synced_file(user, b"new")
        assert queried.is_set()

    play(scene)


@pytest.mark.parametrize(("bytes_per_s", "is_fast"), [(1e9, True), (1e6, False)])
def test_sequential_pushes_are_larger_on_a_fast_link(bytes_per_s, is_fast):
    async def scene(stage):
        user = await warm_mount(stage, "nfs")
        stage.cluster.network.weather = Weather(bytes_per_s=bytes_per_s)
        file, sent = await user.create((b"top", b"large"), 0o644), user.vfs.counters.round_trips
        sent.clear()
        for number in range(10):
            await file.write(number * MIB, b"x" * MIB)
            await trio.sleep(0.05 + MIB / bytes_per_s / 2)
        await file.close()
        assert sent["WriteChunk"] <= 5 if is_fast else sent["WriteChunk"] == 10

    play(scene)


@pytest.mark.full
def test_a_distant_mount_sends_new_files_in_few_batches():
    async def scene(stage):
        user = await warm_mount(stage)
        stage.cluster.network.weather = Weather(0.05, 0.05, 1e9)
        for name in b"d", b"e":  # the mount measures the round trip
            await trio.sleep(2 * WRITE_BACK_SPACE_TTL_MS / 1000)
            await synced_file(user, name)
        await trio.sleep(5)
        sent = user.vfs.counters.round_trips
        sent.clear()
        for number in range(8):
            file = await user.create((b"top", b"%d" % number), 0o644)
            for offset in range(0, 3 * MIB, MIB):
                await file.write(offset, b"x" * MIB)
                await trio.sleep(0.005)
            await file.close()
        await user.sync_directory(())
        assert (sent["Reintegrate"], sent["Create"], sent["Commit"]) == (2, 0, 0)

    play(scene)
