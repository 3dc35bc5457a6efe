"""A small fsync needs no task, and falls back to a flush on any failure."""

import pytest
from tidefs.client.servers.future import Future
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.file_io.write_back_scenes import LARGE, calls, make_large, on_alone

__all__ = ["on_alone"]


def begin_sync(mount, handle, offset, data, *, data_only=True):
    """Write, and start an fsync that runs without a task."""
    mount.known_to_answer("write", handle, offset, data)
    mount.cluster.weather.random.seed(0)  # the chunkserver is connected
    syncing = mount.vfs.fsync(handle, data_only)
    assert type(syncing) is Future
    return syncing


def synced_bytes(cluster):
    (chunk,) = cluster.chunks.values()
    return chunk.synced


async def test_overwritten_bytes_need_one_request(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        _, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        await begin_sync(mount, handle, 0, b"one")
        assert "Reintegrate" in calls(cluster), "the servers learn that it is such a file"
        await begin_sync(mount, handle, 0, b"two")
        assert calls(cluster) == []
        assert synced_bytes(cluster) == b"two" + LARGE[3:]


@pytest.mark.parametrize(("offset", "data_only"), [(len(LARGE), True), (0, False)])
async def test_a_new_size_or_an_fsync_waits_for_the_commit(
    autojump_clock, cluster, on_alone, offset, data_only
):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        await begin_sync(mount, handle, 0, LARGE[:3])
        await begin_sync(mount, handle, offset, b"new", data_only=data_only)
        assert not mount.vfs.core.write_back.is_any
        expected = LARGE[:offset] + b"new" + LARGE[offset + 3 :]
        assert synced_bytes(cluster) == cluster.content(inode) == expected


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("code", [Code.REPLICA_FAILED, Code.STALE_VERSION, Code.DEVICE_ERROR])
async def test_a_write_that_fails_is_sent_again(autojump_clock, cluster, on_alone, code, when):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        await begin_sync(mount, handle, 0, b"one")
        cluster.weather.write_failures.append(TideError(code, when))
        await begin_sync(mount, handle, 3, b"two")
        assert ("GetLayout" in calls(cluster)[1:]) == (code is not Code.DEVICE_ERROR)
        assert synced_bytes(cluster) == cluster.content(inode) == b"onetwo" + LARGE[6:]


async def test_a_commit_that_fails_is_reported(autojump_clock, cluster, on_alone):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        cluster.weather.call_failures[Reintegrate] = [TideError(Code.TIMED_OUT, "soft mount")]
        with pytest.raises(TideError, match="soft mount"):
            await begin_sync(mount, handle, len(LARGE), b"more")
        await mount.fsync(handle, True)
        assert cluster.content(inode) == LARGE + b"more"


async def test_a_cancelled_sync_continues_and_later_writes_are_ordered_after_it(
    autojump_clock, cluster, on_alone
):
    async with on_alone() as mount:
        inode, handle = await make_large(mount, cluster, LARGE)
        await mount.fsync(handle, False)
        begin_sync(mount, handle, 0, b"first").cancel()
        await mount.write(handle, 2, b"second")
        await mount.fsync(handle, True)
        assert synced_bytes(cluster) == cluster.content(inode) == b"fisecond" + LARGE[8:]
