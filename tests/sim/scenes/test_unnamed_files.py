"""A file of O_TMPFILE that is synced and then linked survives a crash of its client."""

import os

import pytest
import trio
from tidefs.fs.ids import ROOT

from ..harness.stage import play
from ..harness.user import CALLER, OpenFile, settled
from .outage_scenes import SIZES, contents, cut_off

NAME = (b"linked",)


async def write_unnamed(user, data):
    known, opened = await settled(user.vfs.tmpfile(ROOT, 0o644, os.O_WRONLY, CALLER))
    file = OpenFile(user.vfs, known.attributes.inode, opened.handle, "unnamed")
    await file.write(0, data)
    return file


async def sync_and_link(user, file):
    await file.fsync()
    await user.link_inode(file.inode, NAME)
    await user.sync_directory(())


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("mode", "outage"), [("afs", ""), ("coda", ""), ("coda", "lasts"), ("coda", "ends")]
)
def test_synced_data_survives_under_its_later_name(mode, outage, size):
    async def scene(stage):
        user, data = await stage.mount("c0", mode), b"s" * size
        await user.entries(())
        if outage:
            with cut_off(stage):
                await trio.sleep(20)
                file = await write_unnamed(user, data)
                if outage == "lasts":
                    await sync_and_link(user, file)
                    stage.kill("c0")
            await trio.sleep(60)
        else:
            file = await write_unnamed(user, data)
        if outage != "lasts":
            await sync_and_link(user, file)
            stage.kill("c0")
        await trio.sleep(20)
        await stage.mount("c0", mode, keeps_disk=True)
        await trio.sleep(20)
        assert await contents(await stage.mount("c1"), NAME) == data

    play(scene)
