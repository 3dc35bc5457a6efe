"""After a crash, synced data moves to the quarantine only if the servers will never accept it."""

import os
from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.client.vfs.interface import Caller
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.metaserver.state.entries import DoubtChunks
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

OLD = b"o" * 40_000
SYNCED = b"synced" + OLD[6:]
INODE = 2
SETTLED_S = 60


@pytest.fixture
async def disk(on):
    """The disk of a mount that has crashed with a synced change of an open file."""
    disk = CrashDisk(SimulatedRandomness("disk"))
    async with on("afs", disk=disk, fsync_publishes=False) as mount:
        flags, caller = os.O_RDWR | os.O_CREAT, Caller(1000, 1000, 1, 0o022)
        _, opened = await mount.create(ROOT, b"file", 0o644, flags, caller)
        await mount.write(opened.handle, 0, OLD)
        await mount.flush(opened.handle)
        await mount.write(opened.handle, 0, b"synced")
        await mount.fsync(opened.handle, False)
        disk.crash(SimulatedRandomness("crash"))
        mount.containers.index.all_changed = list  # a crashed mount publishes nothing
    return disk


@asynccontextmanager
async def restarted(on, disk):
    async with on("afs", disk=disk) as mount, trio.open_nursery() as nursery:
        nursery.start_soon(mount.vfs.run)
        yield mount
        nursery.cancel_scope.cancel()


def expire_the_writer(cluster):
    """What the leader does with the chunks of a session that has expired."""
    before = cluster.state.attributes(INODE).data_version
    cluster.apply(DoubtChunks(list(cluster.state.handles_of(INODE))))
    assert cluster.state.attributes(INODE).data_version > before


def quarantined(disk):
    return disk.names("aside") if disk.exists("aside") else []


async def read(mount):
    await mount.lookup(ROOT, b"file")
    handle = (await mount.open(INODE, os.O_RDONLY)).handle
    try:
        return bytes(await mount.read(handle, 0, 2 * len(OLD)))
    finally:
        await mount.release(handle)


@pytest.mark.parametrize("is_during_upload", [False, True])
async def test_the_expiry_of_the_killed_session_is_no_change(
    autojump_clock, disk, cluster, on, is_during_upload
):
    cluster.calls.clear()
    async with restarted(on, disk):
        while is_during_upload and meta.CreateUnnamed not in map(type, cluster.calls):  # noqa: ASYNC110
            await trio.sleep(1e-6 if cluster.calls else 0)
        expire_the_writer(cluster)
        await trio.sleep(SETTLED_S)
    assert (cluster.content(INODE), quarantined(disk)) == (SYNCED, [])


@pytest.mark.parametrize("is_full", [False, True])
async def test_an_expiry_hides_no_change(autojump_clock, disk, cluster, on, is_full):
    async with on("nfs") as other:
        await other.lookup(ROOT, b"file")
        handle = (await other.open(INODE, os.O_RDWR)).handle
        await other.write(handle, 0, b"theirs")
        await other.flush(handle)
        await other.release(handle)
    expire_the_writer(cluster)
    full = [TideError(Code.OVER_QUOTA)] * SETTLED_S * is_full
    cluster.weather.call_failures[meta.CreateUnnamed] = full
    async with restarted(on, disk) as mount:
        assert await read(mount) == b"theirs" + OLD[6:]
    assert quarantined(disk) == [f"inode-{INODE}.1"]


@pytest.mark.parametrize("code", [Code.NO_SPACE, Code.OVER_QUOTA])
async def test_synced_data_is_readable_while_it_waits_for_space(
    autojump_clock, disk, cluster, on, code
):
    cluster.weather.call_failures[meta.Publish] = [TideError(code)] * 5
    async with restarted(on, disk) as mount:
        assert await read(mount) == SYNCED
        assert cluster.content(INODE) == OLD
        await trio.sleep(SETTLED_S)
        assert (cluster.content(INODE), quarantined(disk)) == (SYNCED, [])
        assert not mount.vfs.unwritten_bytes


async def test_synced_data_outlasts_the_timeouts_of_a_soft_mount(autojump_clock, disk, cluster, on):
    cluster.weather.call_failures[meta.Publish] = [TideError(Code.TIMED_OUT)] * 5
    async with restarted(on, disk) as mount:
        with pytest.raises(TideError) as raised:
            await read(mount)
        assert raised.value.code is Code.TIMED_OUT
        await trio.sleep(SETTLED_S)
        assert await read(mount) == SYNCED
    assert (cluster.content(INODE), quarantined(disk)) == (SYNCED, [])


async def test_a_refusal_is_reported_with_its_cause(autojump_clock, disk, cluster, on, caplog):
    cluster.weather.call_failures[meta.Publish] = [TideError(Code.ACCESS_DENIED, "a limit")]
    async with restarted(on, disk) as mount:
        assert await read(mount) == OLD
    assert quarantined(disk) == [f"inode-{INODE}.1"]
    assert "a limit" in caplog.text
    assert "changed elsewhere" not in caplog.text
