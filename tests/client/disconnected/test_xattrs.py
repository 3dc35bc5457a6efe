"""Extended attributes while the link goes."""

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.client.disconnected.cut_link import ROOT, on_a_link


@pytest.mark.parametrize("pause_ms", range(0, 1_500, 100))
async def test_what_was_set_last_is_there(autojump_clock, cluster, pause_ms):
    """This machine may be about to ask for all of them when it has to answer itself."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"content")
        await mount.setxattr(inode, b"user.a", b"1", 0)
        await trio.sleep(3)
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        await mount.setxattr(inode, b"user.b", b"2", 0)
        await trio.sleep(pause_ms / 1000)
        await mount.leave()
        assert await mount.getxattr(inode, b"user.b") == b"2"
