"""Creates and opens files through the vfs, for the tests of leases."""

import os

from tidefs.client.vfs.interface import Caller

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR
ROOT = 1


def names(cluster):
    found = [type(call).__name__ for call in cluster.calls]
    cluster.calls.clear()
    return found


async def new_file(mount, data=b"", name=b"file"):
    known, opened = await mount.create(ROOT, name, 0o644, RW | os.O_CREAT, ME)
    if data:
        await mount.write(opened.handle, 0, data)
    return known.attributes.inode, opened.handle


async def open_file(mount, name=b"file"):
    inode = (await mount.lookup(ROOT, name)).attributes.inode
    return inode, (await mount.open(inode, RW)).handle
