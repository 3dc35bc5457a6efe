"""O_TRUNC of a file that is empty already."""

import os

import pytest
import trio
from tidefs.tests.client.vfs.new_files import names, new_file


@pytest.mark.parametrize("write_back", [False, True])
@pytest.mark.parametrize("mode", ["nfs", "strict", "uncached"])
async def test_a_file_that_is_emptied_again_has_a_new_time(
    autojump_clock, cluster, on, mode, write_back
):
    """Builds use this to mark a target as up to date. Creating the file needs no extra request."""
    flags = os.O_WRONLY | os.O_TRUNC
    async with on(mode, write_back=write_back) as mount:
        inode, handle = await new_file(mount, flags=flags)
        assert names(cluster) == ["Create"]
        await mount.release(handle)
        for _ in range(3):
            before = (await mount.getattr(inode, None)).attributes.mtime_ns
            await trio.sleep(1)
            handle = (await mount.open(inode, flags)).handle
            assert (await mount.getattr(inode, None)).attributes.mtime_ns >= before + 10**9
            await mount.release(handle)
