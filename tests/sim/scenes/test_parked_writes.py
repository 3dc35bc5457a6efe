"""The next mount stores the data that a dead mount had parked."""

import pytest
import trio
from tidefs.client.salvage.changes import Outcome
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import GIB, KIB

from ..harness.stage import play
from .outage_scenes import APPEND, LOCK, WHOLE, A, buffering, contents, save, tree_of, write
from .replay_scenes import copies, fill_disks, mode_of, stores
from .scene_steps import until

__all__ = ["stores"]

NEW = (b"new",)
DATA = b"d" * 300 * KIB


async def die_with_parked_data(stage, stores, change, mode="strict"):
    """Returns the contents of ``A`` before the change. The chunkserver is back afterwards."""
    user, server = await buffering(stage, mode, size=40 * KIB), stage.cluster.chunkservers[1]
    before = await contents(user, A)
    server.stop(machine=False)
    await change(user)
    await until(lambda: user.vfs.core.changes.parked and not user.vfs.core.changes.count)
    stage.kill("c0")
    assert stores[0].files()
    server.start()
    await trio.sleep(20)  # the session expires
    return before


async def remount(stage, mode="strict", **options):
    await stage.mount("c0", mode, keeps_disk=True, **options)
    return await stage.mount("c2", "uncached")


@pytest.mark.parametrize("power_loss", ["", "seed"])
@pytest.mark.parametrize("way", ["create", "append", "overwrite"])
def test_data_that_waited_for_a_replica_is_stored(way, power_loss, stores):
    async def change(user):
        flags = (APPEND,) if way == "append" else ()
        await (save(user, NEW, DATA) if way == "create" else write(user, A, DATA, *flags))

    async def scene(stage):
        before = await die_with_parked_data(stage, stores, change)
        tree = await tree_of(await remount(stage, power_loss=power_loss))
        assert tree[NEW if way == "create" else A] == before * (way == "append") + DATA
        assert not copies(tree)
        assert not stores[1].files()

    play(scene, chunkservers=2, replicas=2)


@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_copy_gets_its_data_and_retains_its_attributes(mode, stores):
    async def copy(user):
        await save(user, (b"temporary",), DATA, 0o600)
        await user.change((b"temporary",), NewAttributes(mode=0o644, mtime_ns=5))
        await user.rename((b"temporary",), NEW, 0)

    async def scene(stage):
        await die_with_parked_data(stage, stores, copy, mode)
        other = await remount(stage, mode)
        tree, found = await tree_of(other), await other.look(NEW)
        assert (tree[NEW], found.mode, found.mtime_ns) == (DATA, 0o644, 5)
        assert not copies(tree)
        assert not stores[1].files()

    play(scene, chunkservers=2, replicas=2)


def test_data_is_stored_once_there_is_space(stores):
    async def scene(stage):
        user = await buffering(stage, "strict")
        fill_disks(stage)
        await trio.sleep(1)  # a chunkserver caches its free space
        await save(user, NEW, DATA)
        await user.vfs.core.write_back.flush()
        stage.kill("c0")
        await trio.sleep(20)
        other = await remount(stage)
        await trio.sleep(10)
        assert await contents(other, NEW) == b""
        stage.cluster.chunkservers[0].disk.capacity_bytes += 2 * GIB
        await until(lambda: not stores[1].files())
        assert await contents(other, NEW) == DATA

    play(scene)


def test_data_overwrites_no_newer_contents(stores):
    async def scene(stage):
        await die_with_parked_data(stage, stores, lambda user: save(user, NEW, DATA))
        await write(await stage.mount("c1", "uncached"), NEW, b"newer")
        assert await contents(await remount(stage), NEW) == b"newer"
        assert stores[2].files()

    play(scene, chunkservers=2, replicas=2)


def test_data_gets_no_more_readers(stores):
    async def scene(stage):
        await die_with_parked_data(stage, stores, lambda user: save(user, NEW, DATA, 0o600))
        await (await stage.mount("c1", "uncached")).change(NEW, NewAttributes(mode=0o644))
        other = await remount(stage)
        tree = await tree_of(other)
        (copy,) = (path for path, data in tree.items() if data == DATA)
        assert (tree[NEW], await mode_of(other, copy)) == (b"", 0o600)
        assert Outcome.COPIED in dict(stores[2].listed())

    play(scene, chunkservers=2, replicas=2)


def test_data_does_not_outlive_its_lock(stores):
    async def change(user):
        await (await user.open(LOCK)).lock(1, WHOLE, wait=True, flock=False)
        processes = user.vfs.core.locking_processes
        processes.bind((await user.look(A)).inode, *processes.by_pid.values())
        await write(user, A, DATA, APPEND)

    async def scene(stage):
        before = await die_with_parked_data(stage, stores, change)
        assert await contents(await remount(stage), A) == before
        assert stores[1].files()

    play(scene, chunkservers=2, replicas=2)
