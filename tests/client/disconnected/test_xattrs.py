"""Extended attributes during disconnection."""

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.client.disconnected.cut_link import ROOT, on_a_link


@pytest.mark.parametrize("pause_ms", range(0, 1_500, 100))
async def test_the_most_recently_set_attribute_is_readable_offline(
    autojump_clock, cluster, pause_ms
):
    """The client may be about to fetch all extended attributes when it goes offline."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"content")
        await mount.setxattr(inode, b"user.a", b"1", 0)
        await trio.sleep(3)
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        await mount.setxattr(inode, b"user.b", b"2", 0)
        await trio.sleep(pause_ms / 1000)
        await mount.leave()
        assert await mount.getxattr(inode, b"user.b") == b"2"
