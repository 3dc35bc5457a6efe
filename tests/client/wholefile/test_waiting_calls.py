"""Several calls wait for the write lock of one container."""

import os

import trio
import trio.testing
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.client.disconnected.cut_link import ROOT, on_a_link


async def during_a_publication(mount, call):
    """Make the call on three handles of one file, and return the container and the inode."""
    inode = await mount.write_file(ROOT, b"file", b"contents")
    handles = [(await mount.open(inode, os.O_RDWR)).handle for _ in range(3)]
    container = mount.vfs.open_files.handles.get(handles[0]).container
    async with trio.open_nursery() as nursery, container.write_lock:
        for handle in handles:
            nursery.start_soon(call, inode, handle)
            await trio.testing.wait_all_tasks_blocked()
    return container, inode


async def test_all_releases_end(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        container, _ = await during_a_publication(mount, lambda _, handle: mount.release(handle))
        await trio.testing.wait_all_tasks_blocked()
        assert container.openings == 0


async def test_all_truncations_apply_in_order(autojump_clock, cluster):
    sizes = iter([2, 6, 4])
    async with on_a_link(cluster) as mount:
        _, inode = await during_a_publication(
            mount, lambda inode, one: mount.setattr(inode, NewAttributes(size=next(sizes)), one)
        )
        assert await mount.read_file(inode) == b"co\0\0"
