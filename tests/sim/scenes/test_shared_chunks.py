"""copy_file_range(2) from a snapshot shares chunks, and the first write of either file copies."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.volumes import CreateVolume, Settings
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.clones import (
    CLONE,
    DATA,
    SOURCE,
    SWEPT_S,
    chunk_files,
    cloned,
    content,
    replica_count,
    store,
)

MODES = ["strict", "nfs"]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("written", "other"), [(SOURCE, CLONE), (CLONE, SOURCE)])
def test_a_write_copies_one_chunk_and_leaves_the_other_file(mode, written, other):
    async def scene(stage):
        user = await cloned(stage, mode)
        assert await replica_count(stage) == 2
        assert (await user.read_all(written))[1] == DATA
        for server in stage.cluster.servers():
            stage.restart(server)
        await store(user, written, 1, b"b")
        assert await replica_count(stage) == 4
        assert (await user.read_all(other))[1] == await content(stage, other) == DATA
        assert await content(stage, written, "c8") == b"ab" + DATA[2:]
        await user.unlink(other)
        await user.unlink(written)
        assert await replica_count(stage) == 0

    play(scene, chunkservers=2, replicas=2)


def test_sharing_needs_no_space_but_a_write_does():
    async def scene(stage):
        async def fill(call):
            disk = stage.cluster.chunkservers[0].disk
            disk.capacity_bytes -= disk.space().free_bytes

        user = await cloned(stage, prepare=fill)
        with pytest.raises(TideError) as caught:
            await store(user, CLONE, 0, b"b")
        assert caught.value.code is Code.NO_SPACE
        assert await content(stage, SOURCE) == DATA

    play(scene)


@pytest.mark.parametrize("mode", [*MODES, "uncached", "afs", "coda"])
@pytest.mark.parametrize("path", [SOURCE, CLONE])
def test_a_regrown_file_is_readable_on_full_disks(mode, path):
    async def scene(stage):
        user = await cloned(stage)
        disk = stage.cluster.chunkservers[0].disk
        disk.capacity_bytes -= disk.space().free_bytes - 12 * KIB  # as a real disk's ballast
        file = await user.open(path)
        for size in 20 * KIB + 1, len(DATA):
            await file.truncate(size)
            await file.fsync()
        await file.close()
        for reader in user, await stage.mount("c1", mode):
            with trio.fail_after(5):
                assert (await reader.read_all(path))[1] == DATA[: 20 * KIB + 1].ljust(
                    len(DATA), b"\0"
                )
        with pytest.raises(TideError, match=r"free space, or delete that file"):
            await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"t"))
        await user.unlink(path)
        await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"t"))

    play(scene)


@pytest.mark.parametrize("in_snapshot", [False, True])
def test_a_truncated_clone_grows_with_zeros(in_snapshot):
    async def scene(stage):
        user, path = await cloned(stage), CLONE
        file = await user.open(CLONE)
        await file.truncate(20 * KIB)
        await file.fsync()
        await file.truncate(len(DATA))
        await file.fsync()
        await file.close()
        if in_snapshot:
            stage.restart(stage.leader())
            await user.vfs.core.meta.call(CreateSnapshot(ROOT, b"t"))
            path = (b".snapshots", b"t", *CLONE)
        assert await content(stage, path) == DATA[: 20 * KIB] + bytes(20 * KIB)
        assert await content(stage, SOURCE, "c8") == DATA

    play(scene)


def test_a_base_follows_the_replica_count_of_its_clones():
    async def scene(stage):
        async def create_volume(call):
            volume = await call(CreateVolume("v", ROOT, b"v", 0o777, 0, 0, Settings(copies=3)))
            await call(SetTrash(volume.root, 0))

        user = await cloned(stage, clone=(b"v", *CLONE), prepare=create_volume)
        assert await replica_count(stage) == 3
        await user.unlink((b"v", *CLONE))
        await trio.sleep(SWEPT_S)
        assert await replica_count(stage) == 1

    play(scene, chunkservers=3, replicas=1)


def test_a_lost_base_fails_and_is_reported_for_each_file():
    async def scene(stage):
        user = await cloned(stage)
        inodes = [(await user.look(path)).inode for path in (SOURCE, CLONE)]
        [server] = stage.cluster.chunkservers
        for _ in range(2):  # the journal would restore the chunk
            stage.restart(server)
            await trio.sleep(SWEPT_S)
        server.stop(machine=False)
        for path in chunk_files(server):
            server.disk.remove(path)
        server.start()
        await trio.sleep(SWEPT_S)
        other = await stage.mount("c1")
        for path in SOURCE, CLONE:
            for call in (other.read_all, path), (store, other, path, 0, b"b"):
                with pytest.raises(TideError) as caught:
                    await call[0](*call[1:])
                assert caught.value.code is Code.DEVICE_ERROR
        alerts = (await user.vfs.core.meta.call(GetStatus())).alerts
        assert any(f"{inodes[0]}, {inodes[1]}" in one.cause for one in alerts), alerts

    play(scene)
