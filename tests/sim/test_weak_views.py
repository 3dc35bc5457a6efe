"""A weakly connected mount leaves the trash to the servers."""

import os

from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import GetAttributes
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.test_lost_replies import DOCUMENT, laptop_and_office


def test_a_file_in_the_trash_is_copied_and_removed():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        await office.vfs.core.meta.call(SetTrash(ROOT, 86_400))
        await office.unlink(DOCUMENT)
        stage.cluster.mounts["laptop"].disconnection.order(Order.WEAK)
        (hour,) = await laptop.entries((b".trash",))
        path = (b".trash", hour.name, *DOCUMENT)
        await (await laptop.open(path, os.O_RDONLY)).close()
        inode = (await laptop.look(path)).inode
        assert (await laptop.vfs.core.meta.call(GetAttributes(inode))).attributes.size == 3
        await laptop.unlink(path)

    play(scene)
