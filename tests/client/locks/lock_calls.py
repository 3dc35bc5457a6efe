"""Lock calls on a file that two mounts have open."""

import os

import pytest
from tidefs.client.vfs.interface import Caller, LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages import locks

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR
A, B, C = 0x8000_0000_0000_000A, 0xB, 0xC


def names(cluster):
    return [type(call).__name__ for call in cluster.calls]


async def open_both(first, second, content=b""):
    """One file, open on both mounts: its inode and the two handles."""
    known, opened = await first.create(1, b"file", 0o644, RW | os.O_CREAT, ME)
    inode = known.attributes.inode
    if content:
        await first.write(opened.handle, 0, content)
        await first.flush(opened.handle)
    return inode, opened.handle, (await second.open(inode, RW)).handle


async def fcntl(mount, handle, owner, kind="w", start=0, end=LOCK_END, *, wait=False):
    if kind == "u":
        await mount.unlock(handle, owner, start, end, flock=False)
        return
    lock = LockRange(kind == "w", start, end, 4711)
    await mount.setlk(handle, owner, lock, wait=wait, flock=False)


async def flock(mount, handle, owner, kind="w", *, wait=False):
    if kind == "u":
        await mount.unlock(handle, owner, 0, LOCK_END, flock=True)
        return
    lock = LockRange(kind == "w", 0, LOCK_END, 4711)
    await mount.setlk(handle, owner, lock, wait=wait, flock=True)


async def refused(call, *arguments, **named) -> Code:
    with pytest.raises(TideError) as caught:
        await call(*arguments, **named)
    return caught.value.code


def held(cluster, inode):
    return list(cluster.state.tables.locks.held(inode, locks.LockKind.RANGE)) + list(
        cluster.state.tables.locks.held(inode, locks.LockKind.WHOLE)
    )
