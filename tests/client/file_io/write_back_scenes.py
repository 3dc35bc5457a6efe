"""A mount with a write lease on the root, and calls on it."""

import os
from contextlib import asynccontextmanager, suppress

import pytest
import trio
import trio.testing
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR
ROOT = 1


@pytest.fixture
def on_alone(on):
    """Mounts in mode ``strict`` by default; the first holds a write lease on the root."""

    @asynccontextmanager
    async def mount(*modes):
        async with on(*(modes or ("strict",)), write_back=True) as found:
            await has_alone(found[0] if isinstance(found, list) else found)
            yield found

    return mount


async def has_alone(mount):
    """Acquire a write lease on the root by changing the directory repeatedly."""
    for _ in range(10):
        await mount.mknod(ROOT, b"first", Kind.FILE, 0o644, 0, ME)
        await mount.unlink(ROOT, b"first")
        await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(0.1)
    assert mount.vfs.attributes.has_write_lease(ROOT)
    await mount.vfs.core.write_back.flush()
    mount.cluster.calls.clear()


def calls(cluster):
    found = [type(call).__name__ for call in cluster.calls]
    cluster.calls.clear()
    return found


async def make(mount, name=b"file", data=b"bytes", parent=ROOT):
    with suppress(TideError):
        await mount.lookup(parent, name)
    known, opened = mount.known_to_answer("create", parent, name, 0o644, RW | os.O_CREAT, ME)
    if data:
        assert mount.known_to_answer("write", opened.handle, 0, data) == len(data)
    mount.known_to_answer("flush", opened.handle)
    return known.attributes.inode, opened.handle


def compare(cluster, mount):
    """Assert that all attributes cached under a write lease match the servers' attributes."""
    for inode in cluster.state.tables.inodes.all():
        if mount.vfs.attributes.has_write_lease(inode.number):
            assert mount.vfs.attributes.peek(inode.number).attributes == inode.attributes()


async def make_large(mount, cluster, data):
    """Create and sync a file with chunks, write to it once, and return its inode and handle."""
    inode, handle = await make(mount, data=data)
    await mount.fsync(handle, False)
    assert await mount.write(handle, 0, data[:10]) == 10  # acquires the write lease
    await mount.vfs.core.write_back.flush()
    calls(cluster)
    return inode, handle


LARGE = bytes(range(256)) * 100
