"""Directory listings during disconnection, requested as the kernel requests them."""

import os

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import (
    Create,
    GetAttributes,
    Lookup,
    MakeDirectory,
    ReadDirectory,
    Rename,
    RenameFlags,
    Unlink,
)
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.disconnected.cut_link import ROOT, Order, State, on_a_link


async def names_in(mount, inode):
    opened = await mount.opendir(inode)
    found = await mount.readdir(opened.handle, 0)
    await mount.releasedir(opened.handle)
    return [entry.name for entry, _ in found]


async def test_the_parent_of_every_directory_is_known_offline(autojump_clock, cluster):
    """A listing begins with the parent, even if no program has looked it up."""
    other = FakeMeta(cluster)
    made = await other.call(MakeDirectory(ROOT, b"directory", 0o777, 0, 0))
    inode = made.attributes.inode
    await other.call(Create(inode, b"file", Kind.FILE, 0o666, 0, 0, 0, exclusive=True, open=False))
    async with on_a_link(cluster) as mount:
        assert await names_in(mount, ROOT) == [b"directory"]
        assert await names_in(mount, inode) == [b"file"]
        await mount.leave()
        for directory, names in ((ROOT, [b"directory"]), (inode, [b"file"])):
            assert (await mount.lookup(directory, b"..")).attributes.inode == ROOT
            assert await names_in(mount, directory) == names


async def test_listings_merge_local_and_remote_names_while_changes_are_sent(
    autojump_clock, cluster
):
    """The servers' listing reflects neither local creations nor local removals."""
    other = FakeMeta(cluster)
    made = await other.call(MakeDirectory(ROOT, b"directory", 0o777, 0, 0))
    directory = made.attributes.inode

    async def make(name):
        create = Create(directory, name, Kind.FILE, 0o666, 0, 0, 0, exclusive=True, open=False)
        return (await other.call(create)).attributes.inode

    theirs, _ = await make(b"theirs"), await make(b"removed")
    async with on_a_link(cluster) as mount:
        await mount.lookup(ROOT, b"directory")
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        await mount.lookup(directory, b"removed")
        ours = await mount.write_file(directory, b"both", b"ours")
        await mount.unlink(directory, b"removed")
        await make(b"both")
        assert sorted(await names_in(mount, directory)) == [b"both", b"theirs"]
        assert (await mount.lookup(directory, b"both")).attributes.inode == ours
        assert (await mount.lookup(directory, b"theirs")).attributes.inode == theirs


async def test_a_name_removed_from_a_partly_cached_directory_stays_absent(autojump_clock, cluster):
    """The name exists on the servers until the removal is reintegrated."""
    other = FakeMeta(cluster)
    made = await other.call(MakeDirectory(ROOT, b"directory", 0o777, 0, 0))
    directory = made.attributes.inode
    for name in (b"removed", b"moved", b"other"):
        create = Create(directory, name, Kind.FILE, 0o666, 0, 0, 0, exclusive=True, open=False)
        await other.call(create)
    async with on_a_link(cluster) as mount:
        await mount.lookup(ROOT, b"directory")
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        await mount.lookup(directory, b"removed")
        await mount.lookup(directory, b"moved")
        await mount.unlink(directory, b"removed")
        await mount.rename(directory, b"moved", ROOT, b"moved", 0)
        mount.local.parts.entries.mark_incomplete(directory)
        for name in (b"removed", b"moved"):
            with pytest.raises(TideError) as caught:  # as after a restart, when nothing is cached
                await mount.servers.call(Lookup(directory, name))
            assert caught.value.code is Code.NO_ENTRY
        assert (await mount.lookup(directory, b"other")).attributes.links == 1


@pytest.mark.parametrize("removed", [b"a", b"b"])
async def test_a_name_that_was_exchanged_and_removed_stays_absent(autojump_clock, cluster, removed):
    async with on_a_link(cluster) as mount:
        for name in b"a", b"b":
            await FakeMeta(cluster).call(Create(ROOT, name, Kind.FILE, 0o666, 0, 0, 0, True, False))
        assert await names_in(mount, ROOT) == [b"a", b"b"]
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        await mount.rename(ROOT, b"a", ROOT, b"b", RenameFlags.EXCHANGE)
        await mount.unlink(ROOT, removed)
        with pytest.raises(TideError) as caught:
            await mount.servers.call(Lookup(ROOT, removed))
        assert caught.value.code is Code.NO_ENTRY
        mount.local.parts.entries.mark_incomplete(ROOT)
        listing = await mount.servers.call(ReadDirectory(ROOT, 0, 9))
        assert {one.name for one in listing.entries} == {b"a", b"b"} - {removed}


async def refusal(call):
    with pytest.raises(TideError) as caught:
        await call
    return caught.value.code


async def after_a_replacement(mount, other):
    """Return a listed directory in which the mount has only seen that "saved" has no links."""
    directory = (await other.call(MakeDirectory(ROOT, b"directory", 0o777, 0, 0))).attributes.inode
    for name in (b"saved", b"new", b"other"):
        create = Create(directory, name, Kind.FILE, 0o666, 0, 0, 0, exclusive=True, open=False)
        await other.call(create)
    await mount.lookup(ROOT, b"directory")
    await names_in(mount, directory)
    replaced = (await mount.lookup(directory, b"saved")).attributes.inode
    await mount.open(replaced, os.O_RDONLY)
    await other.call(Rename(directory, b"new", directory, b"saved", 0))
    assert not (await mount.servers.call(GetAttributes(replaced))).attributes.links
    return directory


async def test_a_replaced_name_does_not_seem_absent_offline(autojump_clock, cluster):
    """The name has existed at all times, so a program must not conclude that it is free."""
    async with on_a_link(cluster) as mount:
        directory = await after_a_replacement(mount, FakeMeta(cluster))
        await mount.leave()
        assert await refusal(mount.lookup(directory, b"saved")) is Code.NOT_CACHED
        assert await refusal(names_in(mount, directory)) is Code.NOT_CACHED
        assert await refusal(mount.lookup(directory, b"absent")) is Code.NO_ENTRY
        await mount.lookup(directory, b"other")
        await mount.write_file(directory, b"absent", b"ours")


@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("news", ["listing", "merged listing", "comparison"])
async def test_a_listing_settles_a_replaced_name(autojump_clock, cluster, news, is_removed):
    other = FakeMeta(cluster)
    async with on_a_link(cluster) as mount:
        directory = await after_a_replacement(mount, other)
        if is_removed:
            await other.call(Unlink(directory, b"saved"))
        if news != "listing":
            mount.servers.connectivity.order = Order.WEAK
            await mount.reaches(State.WEAK)
            await mount.unlink(directory, b"other")
        if news == "comparison":
            await mount.servers.revalidation.refresh([directory])
        else:
            await mount.servers.call(ReadDirectory(directory, 0, 100))
        await mount.leave()
        assert (b"saved" in await names_in(mount, directory)) != is_removed
        if is_removed:
            assert await refusal(mount.lookup(directory, b"saved")) is Code.NO_ENTRY
