"""File locks across disconnection and reconnection."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END
from tidefs.tests.client.disconnected.cut_link import ROOT, State, on_a_link
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

ALL = LockRange(True, 0, LOCK_END, 7)
ANNE, BERT = 1, 2
"""Two processes."""


async def locks(mount, handle, owner, lock=ALL, *, flock=False):
    """Try to acquire the lock without waiting, and return whether it was granted."""
    try:
        await mount.setlk(handle, owner, lock, wait=False, flock=flock)
    except TideError as error:
        if error.code is not Code.WOULD_BLOCK:
            raise
        return False
    return True


async def opened(mount, inode):
    return (await mount.open(inode, os.O_RDWR)).handle


@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize("flock", [False, True])
async def test_a_lock_survives_disconnection_and_reconnection(
    autojump_clock, cluster, expires, flock
):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", b"data")
        handle = await opened(mount, inode)
        assert await locks(mount, handle, ANNE, flock=flock)
        await mount.leave(expires=expires)
        assert not await locks(mount, handle, BERT, flock=flock)
        assert await locks(mount, handle, ANNE, flock=flock)
        await mount.write(handle, 0, b"more")
        await mount.flush(handle)
        await mount.come_back()
        assert cluster.content(inode) == b"more"
        assert not await locks(mount, handle, BERT, flock=flock)
        elsewhere = await opened(other, inode)
        assert not await locks(other, elsewhere, ANNE, flock=flock)
        await mount.write(handle, 0, b"last")
        await mount.unlock(handle, ANNE, 0, LOCK_END, flock=flock)
        assert cluster.content(inode) == b"last"
        assert await locks(other, elsewhere, ANNE, flock=flock)


@pytest.mark.parametrize("flock", [False, True])
async def test_a_mount_that_starts_offline_grants_locks(autojump_clock, cluster, flock):
    disk = CrashDisk(SimulatedRandomness("the mount's disk"))
    async with on_a_link(cluster, disk=disk) as mount:
        inode = await mount.write_file(ROOT, b"file", b"data")
        await mount.leave()
    async with on_a_link(cluster, disk=disk, linked=False) as mount:
        assert mount.servers.state is State.DISCONNECTED
        handle = await opened(mount, inode)
        assert await locks(mount, handle, ANNE, flock=flock)
        assert not await locks(mount, handle, BERT, flock=flock)
        await mount.come_back()
        async with on_a_link(cluster) as other:
            assert not await locks(other, await opened(other, inode), BERT, flock=flock)


@pytest.mark.parametrize("expires", [False, True])
async def test_offline_lock_changes_apply_after_reconnection(autojump_clock, cluster, expires):
    """One lock is released and another is acquired while offline."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", b"data")
        handle = await opened(mount, inode)
        assert await locks(mount, handle, ANNE, LockRange(True, 0, 10, 7))
        await mount.leave(expires=expires)
        await mount.unlock(handle, ANNE, 0, 10, flock=False)
        assert await locks(mount, handle, BERT, LockRange(True, 20, 30, 8))
        assert (await mount.getlk(handle, ANNE, ALL)).pid == 8
        await mount.come_back()
        elsewhere = await opened(other, inode)
        assert await locks(other, elsewhere, ANNE, LockRange(True, 0, 10, 7))
        assert not await locks(other, elsewhere, ANNE, LockRange(True, 20, 30, 7))


async def test_a_lock_that_another_client_got_is_lost(autojump_clock, cluster):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", b"data")
        calm = await mount.write_file(ROOT, b"calm", b"data")
        handles = [await opened(mount, inode), await opened(mount, calm)]
        for handle in handles:
            assert await locks(mount, handle, ANNE)
        await mount.leave(expires=True)
        elsewhere = await opened(other, inode)
        assert await locks(other, elsewhere, ANNE)
        await mount.come_back()
        with pytest.raises(TideError) as caught:
            await mount.write(handles[0], 0, b"lost")
        assert caught.value.code is Code.DEVICE_ERROR
        await mount.write(handles[1], 0, b"kept")


async def test_a_waiter_keeps_waiting_across_disconnection(autojump_clock, cluster):
    """The waiter is blocked by another client, then by a local process, then by the client
    again."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", b"data")
        handle, elsewhere = await opened(mount, inode), await opened(other, inode)
        assert await locks(other, elsewhere, ANNE, LockRange(True, 0, 10, 7))
        assert await locks(mount, handle, ANNE, LockRange(True, 20, 30, 7))
        got = trio.Event()

        async def wait():
            await mount.setlk(handle, BERT, ALL, wait=True, flock=False)
            got.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.sleep(1)
            await mount.leave()
            await trio.sleep(1)
            assert not got.is_set()
            await mount.come_back()
            await trio.sleep(1)
            assert not got.is_set()
            await other.unlock(elsewhere, ANNE, 0, 10, flock=False)
            await trio.sleep(1)
            assert not got.is_set()
            await mount.unlock(handle, ANNE, 20, 30, flock=False)
            await got.wait()
        assert not await locks(other, elsewhere, ANNE, LockRange(True, 5, 6, 7))


async def test_only_local_locks_block_while_offline(autojump_clock, cluster):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", b"data")
        handle, elsewhere = await opened(mount, inode), await opened(other, inode)
        assert await locks(other, elsewhere, ANNE)
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mount.leave)
                await mount.setlk(handle, ANNE, ALL, wait=True, flock=False)
        assert mount.servers.state is State.DISCONNECTED
