"""A file is renamed offline to a name that another client has given to a similar file."""

from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.tests.client.reintegration.conftest import laptops


async def cut_off(laptop):
    """Disconnect without caching the tree first."""
    laptop.servers.connectivity.order = Order.DISCONNECT
    laptop.servers.connection.decide()


async def test_uncached_contents_are_not_mistaken_for_an_empty_file(autojump_clock):
    async with laptops("anna", "bert") as (anna, bert):
        await anna.put("/f", b"anna's")
        assert [entry.name for entry in await bert.user.entries(())] == [b"f"]
        await cut_off(bert)
        await bert.move("/f", "/g")
        await anna.put("/g", b"")
        await bert.come_back()
        found = await anna.tree()
        assert sorted(found.values()) == [b"", b"anna's"]
        assert await bert.tree() == found


async def test_later_remote_writes_are_preserved(autojump_clock):
    async with laptops("anna", "bert") as (anna, bert):
        await anna.put("/f", b"old")
        await bert.leave()
        await bert.move("/f", "/g")
        await anna.put("/f", b"newest")
        await anna.put("/g", b"old")
        await bert.come_back()
        found = await anna.tree()
        assert sorted(found.values()) == [b"newest", b"old"]
        assert await bert.tree() == found
