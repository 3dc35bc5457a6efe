"""A chmod that opens a private directory shows nothing that another client wrote in an outage."""

import pytest
import trio
from tidefs.client.modlog import openings
from tidefs.client.vfs.interface import NewAttributes

from ..harness.stage import play
from .outage_scenes import buffering, outage, save, write

TOP = (b"private",)
FILE = (*TOP, b"a", b"b", b"file")
OPEN = NewAttributes(mode=0o755)


async def private_tree(stage, mode="strict"):
    user = await buffering(stage, mode)
    for depth in range(1, len(FILE)):
        await user.mkdir(FILE[:depth], 0o700 if depth == 1 else 0o755)
    await save(user, FILE, b"mine")
    await user.sync_directory(())
    return user


WORK = {
    "nothing": lambda user: user.read_all(FILE),
    "write": lambda user: write(user, FILE, b"secret"),
    "create": lambda user: save(user, (*FILE[:-1], b"new"), b"secret"),
    "chmod": lambda user: user.change(FILE, NewAttributes(mode=0o666)),
}


@pytest.mark.parametrize("work", WORK)
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_work_far_below_keeps_the_directory_private(mode, work):
    async def scene(stage):
        user, colleague = await private_tree(stage, mode), await stage.mount("c1")
        await user.change(TOP, NewAttributes(mtime_ns=1))  # the chmod is merged into this change
        await user.change(TOP, OPEN)
        async with outage(stage):
            assert user.vfs.core.write_back.is_any
            await WORK[work](colleague)
            await colleague.sync_directory(())
        await trio.sleep(10)
        assert not user.vfs.core.write_back.is_any
        assert (await colleague.look(TOP)).mode == (0o755 if work == "nothing" else 0o700)

    play(scene)


@pytest.mark.parametrize("obstacle", ["no lease", "too many"])
def test_the_opening_of_an_unknown_tree_is_not_buffered(obstacle, monkeypatch):
    async def scene(stage):
        user = await private_tree(stage)
        if obstacle == "no lease":
            user.vfs.core.metadata.attributes.forget((await user.look(FILE)).inode)
        else:
            monkeypatch.setattr(openings, "OPENED_MAX", 2)
        await user.change(TOP, NewAttributes(mode=0o500))
        assert user.vfs.core.write_back.is_any
        await user.change(TOP, OPEN)
        assert not user.vfs.core.write_back.is_any

    play(scene)
