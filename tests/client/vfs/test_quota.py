"""Quotas on a mount: the writer receives the error, and data within the quota is stored."""

import os

import pytest
import trio
from tidefs.client.vfs.files import ZERO_RANGE
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages.volumes import Settings, SetVolume

ME = Caller(1000, 1000, 1, 0o022)


async def new_file(mount):
    known, opened = await mount.create(1, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
    return known.attributes.inode, opened.handle


async def write_until_refused(mount, handle):
    """Write 1 MiB at a time until a write fails; return the bytes accepted and the error code."""
    written = 0
    while True:
        try:
            await mount.write(handle, written, bytes(MIB))
        except TideError as error:
            return written, error.code
        written += MIB
        await trio.sleep(0.1)


def allow(cluster, size_bytes):
    cluster.apply(SetVolume(1, Settings(bytes_max=size_bytes)))


@pytest.mark.parametrize("small", [0, 5_000], ids=["new", "grown from its inode"])
async def test_data_within_the_quota_is_stored(autojump_clock, cluster, on, small):
    content = bytes(range(251)) * (6 * MIB // 251)
    async with on("nfs") as mount:
        inode, handle = await new_file(mount)
        if small:
            await mount.write(handle, 0, content[:small])
            await mount.flush(handle)
        allow(cluster, 4 * MIB + 77)
        await mount.write(handle, small, content[small:])
        with pytest.raises(TideError) as caught:
            await mount.flush(handle)
        assert caught.value.code is Code.OVER_QUOTA
        assert cluster.content(inode) == content[: 4 * MIB + 77]

        allow(cluster, 0)
        await mount.fsync(handle, False)
        assert cluster.content(inode) == content, "it was kept, and tried again"
        allow(cluster, 1)
        await mount.write(handle, len(content), b"more")
        with pytest.raises(TideError):
            await mount.flush(handle)
        await mount.release(handle)
        assert cluster.content(inode) == content


async def test_a_writer_gets_the_quota_error_before_it_closes(autojump_clock, cluster, on):
    allow(cluster, 20 * MIB)
    async with on("nfs") as mount:
        inode, handle = await new_file(mount)
        written, code = await write_until_refused(mount, handle)
        assert code is Code.OVER_QUOTA
        assert written < 50 * MIB
        with pytest.raises(TideError):
            await mount.flush(handle)
        await mount.release(handle)
        assert cluster.state.attributes(inode).size == 20 * MIB


@pytest.mark.parametrize("mode", ["uncached", "strict"])
async def test_a_write_that_is_refused_leaves_nothing(autojump_clock, cluster, on, mode):
    allow(cluster, MIB + 10)
    async with on(mode) as mount:
        inode, handle = await new_file(mount)
        await mount.write(handle, 0, bytes(MIB))
        with pytest.raises(TideError) as caught:
            await mount.write(handle, MIB, b"x" * 100)
        assert caught.value.code is Code.OVER_QUOTA
        assert cluster.state.attributes(inode).size == MIB
        await mount.write(handle, MIB, b"x" * 10)
        await mount.release(handle)


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
@pytest.mark.parametrize("size", [0, MIB])
async def test_fallocate_takes_the_quota(autojump_clock, cluster, on, mode, size):
    async with on(mode) as mount:
        inode, handle = await new_file(mount)
        await mount.setattr(inode, NewAttributes(size=size), handle)
        allow(cluster, MIB)
        with pytest.raises(TideError) as caught:
            await mount.fallocate(handle, 0, 0, 2 * MIB)
        assert caught.value.code is Code.OVER_QUOTA
        assert (await mount.getattr(inode, handle)).attributes.size == size
        await mount.fallocate(handle, 0, 0, MIB)
        assert cluster.state.tables.inodes.get(inode).stored_bytes == MIB
        await mount.write(handle, 0, b"x" * MIB)
        await mount.fsync(handle, False)
        await mount.release(handle)


async def test_a_quota_that_ends_during_fallocate_fails_it(autojump_clock, cluster, on):
    async with on("strict") as mount:
        inode, handle = await new_file(mount)
        await mount.write(handle, 0, b"x" * MIB)
        allow(cluster, 2 * MIB)
        with pytest.raises(TideError) as caught:
            await mount.fallocate(handle, 0, MIB, 2 * MIB)
        assert caught.value.code is Code.OVER_QUOTA
        await mount.fsync(handle, False)
        assert cluster.content(inode).rstrip(b"\0") == b"x" * MIB
        await mount.release(handle)


@pytest.mark.parametrize("flags", [0, ZERO_RANGE])
async def test_a_mode_that_cannot_reserve_refuses_fallocate(autojump_clock, on, flags):
    async with on("afs") as mount:
        _, handle = await new_file(mount)
        with pytest.raises(TideError) as caught:
            await mount.fallocate(handle, flags, 0, 1)
        assert caught.value.code is Code.NOT_SUPPORTED
        await mount.release(handle)
