"""fsync(2) of bytes that another mount has replaced since they were written."""

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.tests.client.vfs.leased_files import new_file, open_file

OURS, THEIRS = b"a" * 100_000, b"b" * 90_000


@pytest.mark.parametrize("mode", ["strict", "uncached", "nfs"])
async def test_replaced_data_does_not_reappear(autojump_clock, cluster, on, mode):
    async with on(mode, "strict") as (here, there):
        inode, mine = await new_file(here, OURS)
        await here.flush(mine)
        _, theirs = await open_file(there)
        await there.setattr(inode, NewAttributes(size=0), theirs)
        await there.write(theirs, 0, THEIRS)
        with trio.fail_after(100):
            await here.fsync(mine, False)
        assert cluster.content(inode) == THEIRS
