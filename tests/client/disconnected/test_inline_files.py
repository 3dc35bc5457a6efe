"""Small files whose bytes are stored in the inode and are not cached.

An offline mount reports every file as stored in chunks. A client that trusts this reply after
reconnecting finds no chunks on the servers and reads the file as a hole.
"""

import os

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.tests.client.conftest import settled
from tidefs.tests.client.reintegration.conftest import laptops

CONTENT = b"stored in the inode"


async def test_a_file_that_failed_to_open_offline_is_read_after_reconnecting(autojump_clock):
    async with laptops("anna", "bert") as (anna, bert):
        await bert.put("/file", CONTENT)
        await anna.leave()
        anna.containers.space.clear()
        inode = (await anna.look("/file")).inode
        anna.vfs.core.metadata.forget([inode])  # without cached attributes, open sends a request
        with pytest.raises(TideError) as caught:
            await settled(anna.vfs.open(inode, os.O_RDONLY))
        assert caught.value.code is Code.NOT_CACHED
        await anna.come_back()
        assert await anna.get("/file") == CONTENT


async def test_a_fetch_that_failed_offline_succeeds_after_reconnecting(autojump_clock):
    """The test calls the reader directly, like a fetch that is running when the link fails."""
    async with laptops("anna", "bert") as (anna, bert):
        await bert.put("/file", CONTENT)
        await anna.leave()
        anna.containers.space.clear()
        core = anna.vfs.core
        file = core.files.get(await anna.look("/file"))
        with pytest.raises(TideError) as caught:
            await core.reader.fetch(file, 0, len(CONTENT))
        assert caught.value.code is Code.NOT_CACHED
        await anna.come_back()
        assert await anna.get("/file") == CONTENT
