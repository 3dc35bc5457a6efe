"""Names that other clients created and that this client had not cached when it disconnected."""

from tidefs.client.cache.listings import SMALL_DIRECTORY_ENTRIES
from tidefs.client.coda.disconnected.connectivity import Order


async def test_a_name_that_was_not_known_is_not_replaced(two):
    """This client had the newest version of the directory, but not all its entries."""
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        for number in range(SMALL_DIRECTORY_ENTRIES):  # otherwise a lookup would list the directory
            await anna.mkdir(f"/d/{number}")
        await anna.tree()
        await bert.put("/d/report", b"by bert")
        await anna.put("/d/other", b"by anna")
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.connection.decide()
        await anna.link("/d/other", "/d/report")
        await anna.put("/d/new", b"new")
        await anna.move("/d/new", "/d/report")
        await anna.come_back()
        found = await bert.tree()
        assert b"by bert" in found.values()
        assert b"new" in found.values()
        assert found == await anna.tree()


async def test_a_new_remote_file_stays_visible_after_a_local_write(two):
    """The link is weak: the client answers from its cache, and queries the servers on a miss."""
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        await anna.tree()
        anna.servers.connectivity.order = Order.WEAK
        anna.servers.connection.decide()
        await anna.put("/d/other", b"by anna")
        await bert.put("/d/report", b"by bert")
        directory = (await anna.look("/d")).inode
        anna.vfs.core.metadata.forget([directory])  # as if evicted
        await anna.put("/d/report", b"BY")
        anna.vfs.core.metadata.forget([directory])
        assert await anna.get("/d/report") == b"BY bert"
        assert set(await anna.tree()) == {"/d", "/d/other", "/d/report"}
        await anna.remove("/d/report")
        assert set(await anna.tree()) == {"/d", "/d/other"}
        anna.servers.connectivity.order = Order.NONE
        await anna.come_back()
        assert await anna.tree() == await bert.tree()


async def test_a_stale_listing_is_refreshed_after_reconnection(two):
    """At disconnection, the client knew that the directory had changed, but not how."""
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        await anna.put("/d/old", b"old")
        await anna.tree()
        await bert.put("/d/new", b"new")
        await anna.look("/d")
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.connection.decide()
        assert "/d/new" not in await anna.tree()
        await anna.come_back()
        assert await anna.tree() == await bert.tree()
