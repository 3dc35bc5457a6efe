"""A weakly connected mount leaves the trash to the servers."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.servers.future import settled
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.messages.trash import Actor
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.lost_replies import DOCUMENT, laptop_and_office


@pytest.mark.parametrize("has_changes", [False, True])
def test_a_file_in_the_trash_is_copied_and_removed(has_changes):
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        await office.vfs.core.meta.call(SetTrash(ROOT, 86_400))
        await office.unlink(DOCUMENT)
        await laptop.entries(())
        stage.cluster.mounts["laptop"].disconnection.order(Order.WEAK)
        if has_changes:
            await laptop.mkdir((b"new",), 0o755)
        (hour,) = await laptop.entries((b".trash",))
        path = (b".trash", hour.name, *DOCUMENT)
        file = await laptop.open(path, os.O_RDONLY)
        directory = (await laptop.look(path[:-1])).inode
        with pytest.raises(TideError, match="neither owns nor has deleted"):
            await settled(laptop.vfs.unlink(directory, path[-1], Actor(uid=4242)))
        await laptop.unlink(path)
        await trio.sleep(5)
        await file.close()
        assert [one.name for one in await laptop.entries(())] == [b"new"] * has_changes

    play(scene)
