"""Creates files through the vfs, and lists the requests that the cluster has received."""

import os

from tidefs.client.vfs.interface import Caller

ME = Caller(1000, 1000, 1, 0o022)
RW = os.O_RDWR


def names(cluster):
    return [type(call).__name__ for call in cluster.calls]


async def new_file(mount, name=b"file", flags=RW):
    known, opened = await mount.create(1, name, 0o644, flags | os.O_CREAT, ME)
    return known.attributes.inode, opened.handle
