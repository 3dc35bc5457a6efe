"""Reads that the kernel caches bypass the mount's own cache."""

import os

import pytest
import trio
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import Caller
from tidefs.fs.limits import KIB

from .fake_kernel import Leased

ME = Caller(1000, 1000, 1, 0o022)
ROOT = 1
PIECE = 64 * KIB
CONTENT = b"".join(bytes([number]) * PIECE for number in range(1, 9))


@pytest.fixture
async def mount(autojump_clock, cluster, on):
    async with on("strict") as mount:
        mount.kernel.leases = Leased(cluster.calls)
        mount.vfs.kernel = mount.kernel
        yield mount


@pytest.fixture
async def inode(mount):
    """A file with a known chunk location and no cached data."""
    known, opened = await mount.create(ROOT, b"file", 0o600, os.O_RDWR, ME)
    await mount.write(opened.handle, 0, CONTENT)
    await mount.fsync(opened.handle, data_only=False)
    inode = known.attributes.inode
    file = mount.vfs.files.peek(inode)
    file.drop_clean()
    await mount.read(opened.handle, 0, 1)
    file.drop_clean()
    return inode


async def read_passed(mount, handle, offset, length):
    """Read until the fake server answers without a wait, after which nothing may be cached."""
    file = mount.vfs.open_files.usable(handle).file
    while True:
        found = bytes(await mount.read(handle, offset, length))
        if not file.data.valid:
            return found
        file.drop_clean()


async def test_only_the_kernel_caches_a_buffered_read(mount, inode):
    opened = await mount.open(inode, os.O_RDONLY)
    assert await read_passed(mount, opened.handle, PIECE, PIECE) == CONTENT[PIECE : 2 * PIECE]
    past = await mount.open(inode, os.O_RDONLY | os.O_DIRECT)
    assert bytes(await mount.read(past.handle, 0, PIECE)) == CONTENT[:PIECE]
    assert mount.vfs.files.peek(inode).data.valid.covers(0, PIECE)


async def ask(reader, file):
    """Start a read, retrying while the fake chunkserver declines the fast path."""
    while True:
        answer = reader.start_read(file, 0, PIECE, PIECE, keep=False)
        if answer is not None:
            return answer


@pytest.mark.parametrize("meanwhile", [True, False])
async def test_a_reply_does_not_hide_a_local_write(mount, inode, meanwhile):
    file = mount.vfs.files.peek(inode)
    if not meanwhile:
        file.write(0, b"new", 0)
    answer = await ask(mount.vfs.reader, file)
    if meanwhile:
        file.write(0, b"new", 0)
    assert bytes(await settled(answer)) == b"new" + CONTENT[3:PIECE]


async def test_a_reply_is_not_longer_than_the_file(mount, inode):
    file = mount.vfs.files.peek(inode)
    answer = await ask(mount.vfs.reader, file)
    file.truncate(100)
    assert bytes(await settled(answer)) == CONTENT[:100]


async def test_pieces_are_fetched_at_the_same_time(mount, inode):
    opened = await mount.open(inode, os.O_RDONLY)
    found = {}

    async def read(offset):
        found[offset] = bytes(await mount.read(opened.handle, offset, PIECE))

    async with trio.open_nursery() as nursery:
        for offset in range(0, len(CONTENT), PIECE):
            nursery.start_soon(read, offset)
    assert b"".join(found[offset] for offset in sorted(found)) == CONTENT
