"""The state of a vfs that a takeover passes on, and that only a later fault reveals."""

import os

import msgspec
import pytest
from tidefs.client.takeover_record import VfsRecord
from tidefs.client.vfs import takeover
from tidefs.client.vfs.interface import Caller
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.tests.client.conftest import vfs_on

ME = Caller(1000, 1000, 1, 0o022)


async def take_over(mount):
    """Replace the vfs of a mount by one that has only the record, and the same session."""
    old = mount.vfs.core
    await takeover.drain(old)
    assert takeover.obstacle(old) == ""
    packed = msgspec.msgpack.encode(takeover.export(old, files=True, directories=True))
    mount.vfs = vfs_on(mount.meta, mount.chunks, old.clock, old.mode, old.nursery)
    takeover.inherit(mount.vfs.core, msgspec.msgpack.decode(packed, type=VfsRecord))


async def new_file(mount):
    known, opened = await mount.create(1, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
    return known.attributes.inode, opened.handle


async def test_dirty_data_is_an_obstacle_until_it_is_committed(autojump_clock, on):
    async with on("nfs") as mount:
        _, handle = await new_file(mount)
        await mount.write(handle, 0, b"dirty")
        assert takeover.obstacle(mount.vfs.core)
        await take_over(mount)
        assert bytes(await mount.read(handle, 0, 10)) == b"dirty"


async def test_the_next_fsync_confirms_the_writes_of_the_predecessor(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode, handle = await new_file(mount)
        await mount.write(handle, 0, bytes(MIB))
        await mount.fsync(handle, False)
        await mount.write(handle, 0, b"a" * MIB)
        await mount.flush(handle)
        before = mount.vfs.core.files.peek(inode).writes.unsynced
        await take_over(mount)
        after = mount.vfs.core.files.peek(inode).writes.unsynced
        assert list(after.ranges) == [(0, MIB)]
        assert after.chunks[0].since == before.chunks[0].since > 0
        cluster.syncs.clear()
        await mount.fsync(handle, False)
        assert cluster.syncs


async def test_each_handle_still_reports_a_lost_write_once(autojump_clock, on):
    async with on("nfs") as mount:
        inode, told = await new_file(mount)
        untold = (await mount.open(inode, os.O_RDWR)).handle
        mount.vfs.core.files.peek(inode).report_loss(TideError(Code.NO_SPACE, "full"))
        with pytest.raises(TideError):
            await mount.fsync(told, False)
        await take_over(mount)
        await mount.fsync(told, False)
        with pytest.raises(TideError) as raised:
            await mount.fsync(untold, False)
        assert raised.value.code is Code.NO_SPACE
        await mount.fsync(untold, False)


async def test_a_handle_that_has_lost_its_locks_stays_unusable(autojump_clock, on):
    async with on("nfs") as mount:
        inode, handle = await new_file(mount)
        mount.vfs.core.open_files.handles.get(handle).lost = True
        await take_over(mount)
        assert (await mount.open(inode, os.O_RDWR)).handle != handle
        with pytest.raises(TideError, match="locks on it were lost"):
            await mount.read(handle, 0, 1)
