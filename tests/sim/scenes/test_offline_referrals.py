"""Mode coda caches a referral, but nothing below it."""

import pytest
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.fs.attributes import referral_epoch
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.fs.messages.referrals import GetReferral, LinkVolume
from tidefs.tests.metaserver.placing import refused

from ..harness.user import CALLER
from .moving import AWAY, Moving, with_volume
from .trips import at, files, shell


def test_an_offline_referral_is_neither_empty_nor_writable():
    async def scene(trip: Moving) -> None:
        await trip.move()
        await trip.hoard()
        laptop, servers = trip.laptop, trip.parts.servers
        inode = (await laptop.look(at("v"))).inode
        for order in (Order.NONE, Order.WEAK):
            trip.parts.order(order)
            assert (await servers.call(GetReferral(inode))).location == AWAY
            await refused(Code.NOT_SUPPORTED, laptop.entries(at("v")))
        await trip.cut(kills=True)
        laptop, servers = trip.laptop, trip.parts.servers
        assert {one.name for one in await laptop.entries(())} == {b"v", b"w"}
        await refused(Code.NOT_CACHED, laptop.entries(at("v")))
        for request in (GetReferral(inode), MakeDirectory(inode, b"new", 0o755, 0, 0)):
            await refused(Code.NOT_CACHED, servers.call(request))
        for script in ("write v/a new", "chmod v"):
            await refused(Code.NOT_CACHED, shell(laptop, script))
        for script in ("rmdir v", "mv v other"):
            await refused(Code.IN_USE, shell(laptop, script))
        assert not trip.parts.local.log

    with_volume(scene)


@pytest.mark.parametrize("path", ["/", "/v", "/v/d"])
def test_the_hoard_names_a_moved_volume_until_it_returns(path):
    async def scene(trip: Moving) -> None:
        hoard = trip.parts.hoard
        await trip.hoard(path)
        await trip.move()
        walked = await hoard.walk()
        assert (walked.missing, walked.referrals, walked.is_current) == ([], ("/v",), True)
        for below in ("/v", "/v/e/f"):
            with pytest.raises(TideError, match=r"/v is not covered.*--volume"):
                hoard.add(below, 10, recursive=False)
        trip.parts.order(Order.DISCONNECT)
        walked = await hoard.status()
        assert (walked.missing, walked.referrals) == ([], ("/v",))
        assert referral_epoch(await trip.laptop.look(at("v")))
        await trip.reconnect()
        await trip.move_back()
        assert not (await hoard.walk()).referrals
        trip.parts.order(Order.DISCONNECT)
        assert await files(trip.laptop, "v/d") == {"v/d/c": b"c"}

    with_volume(scene)


def test_an_offline_directory_is_not_merged_with_a_new_referral():
    async def scene(trip: Moving) -> None:
        await trip.hoard()
        trip.parts.order(Order.DISCONNECT)
        await shell(trip.laptop, "mkdir new; write new/file text")
        await trip.call(LinkVolume("new", ROOT, b"new", 0o755, CALLER.uid, CALLER.gid, AWAY))
        await trip.reconnect()
        ((_, conflict),) = trip.parts.local.conflicts.all()
        assert list((await files(trip.office, conflict.ours[1:])).values()) == [b"text"]

    with_volume(scene)
