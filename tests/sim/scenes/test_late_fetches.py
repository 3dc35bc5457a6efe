"""A reply that a weakly connected mount receives after it has logged new contents for the file."""

import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.meta import GetContent

from ..harness.checkers.disconnection import met_servers
from ..harness.stage import play
from .slow_laptop import put

PATH = (b"document",)
OLD, NEW = b"old", b"new contents"


def test_a_late_reply_with_old_contents_does_not_replace_logged_ones():
    async def scene(stage):
        office = await stage.mount("office", "uncached")
        await put(office, OLD, PATH)
        laptop = await stage.mount("laptop", "coda")
        file = await laptop.open(PATH)
        servers = stage.cluster.mounts["laptop"].disconnection.servers
        servers.connectivity.order = Order.WEAK
        servers.connection.decide()
        async with trio.open_nursery() as nursery:
            with stage.kept_back("m1", "laptop"):
                nursery.start_soon(servers.exchange, GetContent(file.inode, 0))
                await stage.seen("laptop>m1", "GetContent#")
                await file.write(0, NEW)
                await file.close()
        file = await laptop.open(PATH)
        whole = LockRange(start=0, end=LOCK_END, exclusive=True, pid=1)
        await file.lock(1, whole, wait=False, flock=True)  # which revalidates the file
        seen = await file.read(0, len(NEW))
        await file.close()
        servers.connectivity.order = Order.NONE
        await met_servers(stage.cluster, "laptop")
        assert (seen, (await office.read_all(PATH))[1]) == (NEW, NEW)

    play(scene)
