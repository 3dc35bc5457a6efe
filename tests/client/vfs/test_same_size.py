"""ftruncate(2) to a file's current size, which some programs call after writing every file."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import KIB
from tidefs.tests.client.file_io.write_back_scenes import ME, calls, compare, has_alone, make


@pytest.mark.parametrize("size", [0, 5, 100 * KIB])
async def test_truncating_a_new_file_to_its_size_needs_no_request(
    autojump_clock, cluster, on, size
):
    async with on("strict", write_back=True) as mount:
        await has_alone(mount)
        inode, handle = await make(mount, data=b"x" * size)
        before = (await mount.getattr(inode, None)).attributes
        await trio.sleep(0.01)
        calls(cluster)
        known = mount.known_to_answer("setattr", inode, NewAttributes(size=size), handle)
        assert known.attributes.size == size
        assert known.attributes.mtime_ns > before.mtime_ns, "ftruncate(2) changes it all the same"
        assert known.attributes.data_version == before.data_version
        assert calls(cluster) == []
        await mount.fsync(handle, False)
        assert cluster.content(inode) == b"x" * size
        compare(cluster, mount)


async def test_a_length_that_another_mount_may_have_changed_is_set(autojump_clock, cluster, on):
    async with on("strict", "nfs") as (mount, other):
        known, opened = await other.create(1, b"file", 0o644, os.O_RDWR | os.O_CREAT, ME)
        inode, handle = known.attributes.inode, opened.handle
        await other.write(handle, 0, b"bytes")
        await other.flush(handle)
        await mount.lookup(1, b"file")
        await mount.setattr(inode, NewAttributes(size=5), None)
        assert cluster.content(inode) == b"bytes"
        await other.write(handle, 5, b"more")
        await other.flush(handle)
        await mount.setattr(inode, NewAttributes(size=5), None)
        assert cluster.content(inode) == b"bytes"
