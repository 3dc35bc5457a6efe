"""A mount gives readers to a private directory, without knowing all its files or its present ACL
("Privacy" in docs/spec/offline.md)."""

from itertools import product

import pytest
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.planner import views
from tidefs.client.coda.reintegration.reintegration import Reintegration
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs import acl
from tidefs.fs.errors import TideError

from ..harness.stage import play
from .trips import Trip, at, contents, files, shell


async def chmod(user):
    await user.change(at("p"), NewAttributes(mode=0o755))


async def move(user):
    await shell(user, "mv p/inner public/inner")


async def start(stage, order, listed=("p",)):
    office = await stage.mount("office")
    await office.mkdir(at("p"), 0o700)
    await shell(office, "mkdir public; mkdir p/inner; mkdir p/inner/deep; write p/inner/deep/f old")
    trip = Trip(stage, office, await stage.mount("laptop", "coda"))
    for path in "public", *listed:
        await trip.laptop.entries(at(path))
    await trip.laptop.look(at("p"))
    trip.parts.order(order)
    return trip


async def readable_after_merge(trip):
    trip.parts.order(Order.NONE)
    while trip.parts.servers.state is not State.CONNECTED:
        await trip.parts.servers.changed.wait()
    return [data async for data, is_public in contents(trip.office) if is_public]


@pytest.mark.parametrize("lists_later", [False, True])
@pytest.mark.parametrize(
    ("opening", "listed"),
    [(chmod, ()), (chmod, ("p",)), (move, ("p",)), (move, ("p", "p/inner"))],
)
def test_a_remote_write_to_an_uncached_file_stays_private(opening, listed, lists_later):
    async def scene(stage):
        trip = await start(stage, Order.DISCONNECT, listed)
        await opening(trip.laptop)
        await shell(trip.office, "write p/inner/deep/f secret")
        if lists_later:
            trip.parts.order(Order.WEAK)
            while trip.parts.servers.state is State.DISCONNECTED:
                await trip.parts.servers.changed.wait()
            shown = await files(trip.laptop, "p" if opening is chmod else "public")
            assert b"secret" in shown.values()
        assert await readable_after_merge(trip) == []
        ((_, conflict),) = trip.parts.local.conflicts.all()
        assert views.UNLISTED in conflict.detail

    play(scene)


@pytest.mark.parametrize(
    ("opening", "order", "is_written"),
    [
        *product((chmod, move), [Order.DISCONNECT], (False, True)),
        *product([chmod], [Order.WEAK], (False, True)),
        (move, Order.WEAK, False),  # the call waits for the servers
    ],
)
def test_a_tree_that_is_or_can_be_listed_opens_unless_it_changes(opening, order, is_written):
    listed = () if order is Order.WEAK else ("p", "p/inner", "p/inner/deep")

    async def scene(stage):
        trip = await start(stage, order, listed)
        await opening(trip.laptop)
        if is_written:
            await shell(trip.office, "write p/inner/deep/f secret")
        assert await readable_after_merge(trip) == ([] if is_written else [b"old"])
        assert len(trip.conflicts) == is_written

    play(scene)


def test_an_uncached_directory_that_stays_private_is_no_obstacle():
    async def scene(stage):
        trip = await start(stage, Order.NONE)
        await trip.laptop.change(at("p/inner"), NewAttributes(mode=0o700))
        trip.parts.order(Order.DISCONNECT)
        await chmod(trip.laptop)
        assert await readable_after_merge(trip) == []
        assert ((await trip.office.look(at("p"))).mode, trip.conflicts) == (0o755, [])

    play(scene)


async def exclude(user, group, path="p"):
    """``setfacl -m g:GROUP:--- PATH`` on a directory of mode 700."""
    entries = (
        acl.AclEntry(acl.Tag.USER_OBJ, 7),
        acl.AclEntry(acl.Tag.GROUP_OBJ, 0),
        acl.AclEntry(acl.Tag.GROUP, 0, group),
        acl.AclEntry(acl.Tag.MASK, 0),
        acl.AclEntry(acl.Tag.OTHER, 0),
    )
    await user.set_xattr(at(path), acl.ACCESS, acl.encode(entries), 0)


@pytest.mark.parametrize("remote", ["replaces", "removes", "adds", "does nothing"])
@pytest.mark.parametrize("order", [Order.DISCONNECT, Order.WEAK])
def test_a_mode_applies_only_with_the_acl_that_its_author_saw(order, remote):
    async def scene(stage):
        trip = await start(stage, Order.NONE, ("p", "p/inner", "p/inner/deep"))
        if remote != "adds":
            await exclude(trip.office, 2_001)
            await trip.laptop.list_xattrs(at("p"))
            await trip.laptop.get_xattr(at("p"), acl.ACCESS)
        trip.parts.order(order)
        if remote == "adds":
            await exclude(trip.laptop, 2_001)
        await shell(trip.laptop, "write p/new secret")
        await chmod(trip.laptop)
        if remote == "removes":
            await trip.office.remove_xattr(at("p"), acl.ACCESS)
        elif remote != "does nothing":
            await exclude(trip.office, 2_002)
        await readable_after_merge(trip)
        result = (await trip.office.look(at("p"))).mode, trip.conflicts
        assert result == ((0o755, []) if remote == "does nothing" else (0o700, ["/p"]))

    play(scene)


@pytest.mark.parametrize("earlier", [NewAttributes(mtime_ns=5), NewAttributes(gid=2_001)])
def test_a_weak_mount_opens_a_directory_that_it_has_changed_before_listing_it(earlier):
    async def scene(stage):
        trip = await start(stage, Order.WEAK, ())
        await trip.laptop.change(at("p"), earlier)
        await chmod(trip.laptop)
        assert (await readable_after_merge(trip), trip.conflicts) == ([b"old"], [])

    play(scene)


@pytest.mark.parametrize("can_send", [True, False])
def test_a_change_that_cannot_be_logged_does_not_overtake_the_log(can_send, monkeypatch):
    """The directory has an ACL, which is not cached once the log has a change of it."""

    async def scene(stage):
        trip = await start(stage, Order.WEAK, ())
        await shell(trip.office, "mkdir q; write q/f secret")
        await exclude(trip.office, 2_001, "q")
        await trip.laptop.look(at("q/f"))
        await shell(trip.laptop, "rm q/f")
        if can_send:
            await exclude(trip.laptop, 2_002, "q")
            assert await files(trip.office, "q") == {}
        else:
            monkeypatch.setattr(Reintegration, "_is_due", lambda *_: False)
            with pytest.raises(TideError, match="earlier changes are not sent yet"):
                await exclude(trip.laptop, 2_002, "q")
        entries = acl.decode(await trip.office.get_xattr(at("q"), acl.ACCESS))
        assert entries[2].id == (2_002 if can_send else 2_001)

    play(scene)
