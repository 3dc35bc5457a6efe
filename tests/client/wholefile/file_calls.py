"""Creates, opens, writes and reads files on a whole-file mount."""

import os

from tidefs.client.vfs.interface import Caller
from tidefs.fs.limits import MIB

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR
ROOT = 1


async def new_file(mount, data=b"", name=b"file"):
    known, opened = await mount.create(ROOT, name, 0o644, RW | os.O_CREAT, ME)
    if data:
        await mount.write(opened.handle, 0, data)
    return known.attributes.inode, opened.handle


async def close(mount, handle):
    await mount.flush(handle)
    await mount.release(handle)


async def put(mount, data, name=b"file"):
    inode, handle = await new_file(mount, data, name)
    await close(mount, handle)
    return inode


async def open_file(mount, name=b"file", flags=RW):
    inode = (await mount.lookup(ROOT, name)).attributes.inode
    return (await mount.open(inode, flags)).handle


async def read(mount, handle, offset=0, length=64 * MIB):
    return bytes(await mount.read(handle, offset, length))


async def read_file(mount, name=b"file"):
    handle = await open_file(mount, name, os.O_RDONLY)
    found = await read(mount, handle)
    await close(mount, handle)
    return found


async def put_again(mount, data, name=b"file"):
    handle = await open_file(mount, name, RW | os.O_TRUNC)
    await mount.write(handle, 0, data)
    await close(mount, handle)
