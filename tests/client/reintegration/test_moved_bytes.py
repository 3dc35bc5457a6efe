"""A file is moved here to a name that others have given meanwhile to one that looks the same."""

from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.tests.client.reintegration.conftest import laptops


async def cut_off(laptop):
    """There is no server from now on, and nothing was looked at before."""
    laptop.servers.connectivity.order = Order.DISCONNECT
    laptop.servers.decide()


async def test_bytes_that_are_not_on_this_machine_are_not_taken_for_none(autojump_clock):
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


async def test_bytes_that_others_have_written_since_stay(autojump_clock):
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
