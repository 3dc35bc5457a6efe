"""A file of O_TMPFILE that is synced and then linked survives a crash of its client."""

import os

import pytest
import trio
from tidefs.fs.ids import ROOT

from .outage_scenes import SIZES, contents, cut_off
from .stage import play
from .user import CALLER, OpenFile, settled

NAME = (b"linked",)


async def sync_and_link(user, data):
    known, opened = await settled(user.vfs.tmpfile(ROOT, 0o644, os.O_WRONLY, CALLER))
    file = OpenFile(user.vfs, known.attributes.inode, opened.handle, "unnamed")
    await file.write(0, data)
    await file.fsync()
    await user.link_inode(known.attributes.inode, NAME)
    await user.sync_directory(())


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(("mode", "is_offline"), [("afs", False), ("coda", False), ("coda", True)])
def test_synced_data_survives_under_its_later_name(mode, is_offline, size):
    async def scene(stage):
        user, data = await stage.mount("c0", mode), b"s" * size
        await user.entries(())
        if is_offline:
            with cut_off(stage):
                await trio.sleep(20)
                await sync_and_link(user, data)
                stage.kill("c0")
        else:
            await sync_and_link(user, data)
            stage.kill("c0")
        await trio.sleep(20)
        await stage.mount("c0", mode, keeps_disk=True)
        await trio.sleep(20)
        assert await contents(await stage.mount("c1"), NAME) == data

    play(scene)
