"""Session semantics under a directory write lease: closes that send no requests."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB, WRITE_BACK_MS
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR
ROOT = 1
SMALL, LARGE = b"bytes", bytes(range(256)) * 100


def calls(cluster):
    found = [type(call).__name__ for call in cluster.calls]
    cluster.calls.clear()
    return found


async def has_alone(mount):
    """Acquire a write lease on the root by changing the directory repeatedly."""
    while not mount.vfs.attributes.has_write_lease(ROOT):
        await mount.mknod(ROOT, b"first", Kind.FILE, 0o644, 0, ME)
        await mount.unlink(ROOT, b"first")
        await trio.sleep(0.1)
    with suppress(TideError):
        await mount.lookup(ROOT, b"file")
    await mount.vfs.core.write_back.flush()
    mount.cluster.calls.clear()


def make(mount, data, *, flags=RW, **new):
    """Create, write and close a file, and return its inode number."""
    known, opened = mount.known_to_answer("create", ROOT, b"file", 0o644, flags | os.O_CREAT, ME)
    inode = known.attributes.inode
    assert mount.known_to_answer("write", opened.handle, 0, data) == len(data)
    if new:
        mount.known_to_answer("setattr", inode, NewAttributes(**new), opened.handle)
    mount.known_to_answer("flush", opened.handle)
    mount.known_to_answer("release", opened.handle)
    return inode


def read(mount, inode):
    handle = mount.known_to_answer("open", inode, os.O_RDONLY).handle
    found = bytes(mount.known_to_answer("read", handle, 0, 1 << 20))
    mount.known_to_answer("release", handle)
    return found


@pytest.mark.parametrize("data", [SMALL, LARGE], ids=["small", "large"])
async def test_a_close_sends_no_request(autojump_clock, cluster, on, data):
    async with on("afs", "afs", write_back=True) as (mount, other):
        await has_alone(mount)
        inode = make(mount, data, mtime_ns=5)
        assert read(mount, inode) == data
        shown = mount.known_to_answer("getattr", inode, None).attributes
        assert (shown.size, shown.mtime_ns) == (len(data), 5)
        assert calls(cluster) == []
        await other.lookup(ROOT, b"file")
        assert cluster.content(inode) == data
        assert cluster.state.attributes(inode).mtime_ns == 5
        assert cluster.state.attributes(inode) == shown
        await mount.getattr(inode, None)  # acquires a new lease
        assert read(mount, inode) == data


async def test_what_is_appended_afterwards_is_seen(autojump_clock, cluster, on):
    async with on("afs", write_back=True) as mount:
        await has_alone(mount)
        for data in (SMALL, LARGE):
            inode = make(mount, data)
            handle = (await mount.open(inode, os.O_WRONLY | os.O_APPEND)).handle
            for _ in range(2):
                await mount.write(handle, 0, b" and more")
            await mount.flush(handle)
            await mount.release(handle)
            opened = await mount.open(inode, os.O_RDONLY)
            assert bytes(await mount.read(opened.handle, 0, 1 << 20)) == data + b" and more" * 2
            await mount.release(opened.handle)
            await mount.unlink(ROOT, b"file")


async def test_a_synced_file_has_its_name_on_the_servers(autojump_clock, cluster, on):
    async with on("afs", write_back=True) as mount:
        await has_alone(mount)
        known, opened = await mount.create(ROOT, b"file", 0o644, RW, ME)
        await mount.write(opened.handle, 0, SMALL)
        await mount.fsync(opened.handle, False)
        assert cluster.state.lookup(ROOT, b"file").attributes.inode == known.attributes.inode
        await mount.flush(opened.handle)
        assert cluster.content(known.attributes.inode) == SMALL


async def test_what_is_synced_is_published_after_a_crash(autojump_clock, cluster, on):
    """This also applies if the synced data replaces data that was never written back."""
    disk = CrashDisk(SimulatedRandomness("cache"))
    async with on("afs", write_back=True, disk=disk, fsync_publishes=False) as mount:
        await has_alone(mount)
        inode = make(mount, LARGE)
        handle = mount.known_to_answer("open", inode, RW | os.O_TRUNC).handle
        mount.known_to_answer("write", handle, 0, SMALL)
        await mount.fsync(handle, False)
        (path,) = [name for name in disk.names("c") if name.startswith(f"kept.{inode:x}.")]
        assert int(path.split(".")[2], 16) == cluster.state.attributes(inode).data_version
        await mount.flush(handle)
        await mount.release(handle)


async def test_a_cached_file_is_named_when_the_servers_have_it(autojump_clock, cluster, on):
    """Otherwise another mount could reach the same data version with different contents."""
    disk = CrashDisk(SimulatedRandomness("cache"))
    async with on("afs", write_back=True, disk=disk) as mount:
        await has_alone(mount)
        inode = make(mount, SMALL)
        await mount.vfs.contents.name_containers()
        assert not [name for name in disk.names("c") if name.startswith(f"{inode:x}.")]
        await trio.sleep(2 * WRITE_BACK_MS / 1000)
        await mount.vfs.contents.name_containers()
        assert [name for name in disk.names("c") if name.startswith(f"{inode:x}.")]
        assert read(mount, inode) == SMALL


async def test_refused_data_is_not_read_from_the_cache(autojump_clock, cluster, on):
    """Another client reaches the data version that the refused data would have had."""
    async with on("afs", "afs", write_back=True) as (mount, other):
        await has_alone(mount)
        inode = make(mount, SMALL)
        await mount.vfs.core.write_back.flush()
        handle = mount.known_to_answer("open", inode, RW).handle
        mount.known_to_answer("write", handle, 0, b"other")
        mount.known_to_answer("flush", handle)
        lost = TideError(Code.INVALID, "the log is not known any more")
        cluster.weather.call_failures[Reintegrate] = [lost] * 2
        await mount.vfs.core.write_back.flush()
        with pytest.raises(TideError):
            await mount.flush(handle)
        await mount.release(handle)
        handle = (await other.open(inode, RW)).handle
        await other.write(handle, 0, b"theirs")
        await other.flush(handle)
        await other.release(handle)
        opened = await mount.open(inode, os.O_RDONLY)
        assert bytes(await mount.read(opened.handle, 0, 10)) == b"theirs"
        await mount.release(opened.handle)


async def test_a_deleted_file_leaves_the_cache(autojump_clock, cluster, on):
    async with on("afs", write_back=True) as mount:
        await has_alone(mount)
        make(mount, LARGE + bytes(KIB))
        assert mount.containers.space.bytes
        mount.known_to_answer("unlink", ROOT, b"file")
        assert not mount.containers.space.bytes
