"""Switching between the servers and the emulator while programs have files open."""

import os

import pytest
import trio
from tidefs.client.servers.inflight import UnansweredError
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.rpc.connection import Mutation
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, Order, State, on_a_link

PROMPT_S = 8
"""The longest time for which a program blocks after the link fails."""


async def refused(awaitable):
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value.code


def names(cluster, directory=ROOT):
    return sorted(entry.name for entry in cluster.state.listing(directory, 0, 1000).entries)


@pytest.mark.parametrize("how", [{"silent": True}, {"deaf": True}])
async def test_a_request_in_flight_is_answered_locally(autojump_clock, cluster, how):
    """The request is in doubt; whether the servers applied it must not matter."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"old")
        await mount.mkdir(ROOT, b"gone", 0o755, ME)
        mount.wire.go(**how)
        with trio.fail_after(PROMPT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mount.write_file, ROOT, b"new", b"new")
                nursery.start_soon(mount.mkdir, ROOT, b"directory", 0o755, ME)
                nursery.start_soon(mount.rmdir, ROOT, b"gone")
                nursery.start_soon(mount.symlink, ROOT, b"arrow", b"file", ME)
                nursery.start_soon(mount.rename, ROOT, b"file", ROOT, b"moved", 0)
                nursery.start_soon(mount.setattr, inode, NewAttributes(mode=0o600), None)
        assert mount.servers.state is State.DISCONNECTED
        await mount.come_back()
        assert names(cluster) == [b"arrow", b"directory", b"moved", b"new"]
        assert cluster.state.attributes(inode).mode == 0o600
        assert cluster.content(cluster.state.lookup(ROOT, b"new").attributes.inode) == b"new"
        assert list(mount.local.conflicts.all()) == []


@pytest.mark.parametrize("is_done", [True, False])
async def test_a_change_interrupted_by_suspend_is_applied_once(autojump_clock, cluster, is_done):
    """The session expires before the reply arrives, so the outcome of the change is unknown."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"old")
        await mount.mkdir(ROOT, b"gone", 0o755, ME)
        exchange = mount.wire.exchange

        async def sleep(request, payload=(), *, session=None):
            mount.wire.exchange = exchange
            if is_done:
                await exchange(request, payload, session=session)
            mutation = Mutation(mount.wire.meta.session, 0, 1)
            mount.wire.meta.lose_session()
            raise UnansweredError(TideError(Code.SESSION_EXPIRED, "no reply"), mutation)

        for change in (
            lambda: mount.mkdir(ROOT, b"directory", 0o755, ME),
            lambda: mount.rmdir(ROOT, b"gone"),
            lambda: mount.symlink(ROOT, b"arrow", b"file", ME),
            lambda: mount.rename(ROOT, b"file", ROOT, b"moved", 0),
            lambda: mount.setattr(inode, NewAttributes(mode=0o600), None),
            lambda: mount.setxattr(inode, b"user.name", b"value", 0),
            lambda: mount.create(ROOT, b"new", 0o644, os.O_RDWR | os.O_CREAT | os.O_EXCL, ME),
        ):
            mount.wire.exchange = sleep
            await change()
            await mount.reaches(State.CONNECTED)
        assert names(cluster) == [b"arrow", b"directory", b"moved", b"new"]
        assert cluster.state.attributes(inode).mode == 0o600
        assert cluster.state.xattr(inode, b"user.name") == b"value"
        assert list(mount.local.conflicts.all()) == []


@pytest.mark.parametrize("how", [{"silent": True}, {"deaf": True}])
async def test_a_sync_in_flight_completes_locally(autojump_clock, cluster, how):
    """The data is also on the local disk."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"12345" * 100 * KIB)
        opened = await mount.open(inode, os.O_RDWR)
        mount.wire.go(**how)
        with trio.fail_after(PROMPT_S):
            await mount.fsync(opened.handle, False)
        assert mount.servers.state is State.DISCONNECTED
        await mount.release(opened.handle)


async def test_uncached_objects_fail_immediately(autojump_clock, cluster):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await other.write_file(ROOT, b"file", b"12345" * 10 * KIB)
        made = (await other.mkdir(ROOT, b"directory", 0o755, ME)).attributes.inode
        await other.mkdir(made, b"below", 0o755, ME)
        found = (await mount.lookup(ROOT, b"directory")).attributes.inode
        await mount.lookup(ROOT, b"file")
        await mount.leave()
        with trio.fail_after(0.1):
            assert await refused(mount.open(inode, os.O_RDONLY)) is Code.NOT_CACHED
            assert await refused(mount.lookup(found, b"unknown")) is Code.NOT_CACHED
            directory = await mount.opendir(found)
            assert await refused(mount.readdir(directory.handle, 0)) is Code.NOT_CACHED
            assert await refused(mount.getxattr(inode, b"user.unknown")) is Code.NO_ATTRIBUTE


@pytest.mark.parametrize("away_first", [False, True])
async def test_open_files_remain_usable(autojump_clock, cluster, away_first):
    """One file keeps its name, one is unlinked before the transition, and one after it."""
    async with on_a_link(cluster) as mount:
        inodes = [
            await mount.write_file(ROOT, name, name * 3) for name in (b"named", b"before", b"after")
        ]
        change, back = mount.leave, mount.come_back
        if away_first:
            await mount.leave()
            change, back = mount.come_back, mount.leave
        handles = [(await mount.open(inode, os.O_RDWR)).handle for inode in inodes]
        await mount.unlink(ROOT, b"before")
        for step in (change, back):
            await step()
            await trio.sleep(5)
            if step is change:
                await mount.unlink(ROOT, b"after")
            for name, inode, handle in zip(
                (b"named", b"before", b"after"), inodes, handles, strict=True
            ):
                assert bytes(await mount.read(handle, 0, 100)).startswith(name)
                known = (await mount.getattr(inode, handle)).attributes
                assert known.links == (name == b"named")
                await mount.write(handle, len(name) * 3, b"more")
                await mount.fsync(handle, False)
                assert bytes(await mount.read(handle, 0, 100)) == name * 3 + b"more"
        for handle in handles:
            await mount.flush(handle)
            await mount.release(handle)
        if away_first:
            await mount.come_back()
        assert names(cluster) == [b"named"]
        assert cluster.content(inodes[0]) == b"named" * 3 + b"more"


async def test_a_listing_continues_across_transitions(autojump_clock, cluster, monkeypatch):
    monkeypatch.setattr("tidefs.client.vfs.directory_pages.READDIR_ENTRIES_MAX", 5)
    async with on_a_link(cluster) as mount:
        expected = [b"file%02d" % number for number in range(23)]
        for name in expected:
            await mount.write_file(ROOT, name, b"")
        handle, cookie = (await mount.opendir(ROOT)).handle, 0
        while entries := await mount.readdir(handle, cookie):
            cookie = entries[-1][0].cookie
        found, cookie = [], 0
        while entries := await mount.readdir(handle, cookie):
            found += [entry.name for entry, _ in entries]
            cookie = entries[-1][0].cookie
            if len(found) == 10:
                await mount.leave()
            if len(found) == 20:
                await mount.come_back()
        assert found == expected


async def test_a_short_outage_does_not_disconnect(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        for _ in range(5):
            mount.wire.go(silent=True)
            await trio.sleep(2.5)
            mount.wire.go()
            await trio.sleep(10)
            assert mount.servers.state is State.CONNECTED


SMALL, LARGE = b"small", b"0123456789abcdef" * 4 * KIB


async def test_an_open_file_that_was_removed_offline_can_be_synced(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", LARGE)
        await mount.leave()
        handle = (await mount.open(inode, os.O_RDWR)).handle
        await mount.unlink(ROOT, b"file")
        await mount.come_back()
        await mount.fsync(handle, False)
        assert bytes(await mount.read(handle, 0, len(LARGE))) == LARGE
        await mount.release(handle)


async def test_without_chunkservers(autojump_clock, cluster):
    """Cached files can be read and changed. Others fail promptly until the chunkservers return."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        cached = await mount.write_file(ROOT, b"cached", LARGE)
        missing = await other.write_file(ROOT, b"missing", LARGE)
        mount.chunks.are_down = True
        assert await mount.read_file(cached) == LARGE
        with trio.fail_after(PROMPT_S):
            assert await refused(mount.open(missing, os.O_RDONLY)) is Code.NOT_CACHED
        with trio.fail_after(PROMPT_S):
            await mount.write_file(ROOT, b"cached", LARGE[::-1])
        assert mount.servers.state is State.REINTEGRATING
        with trio.fail_after(0.1):
            await mount.write_file(ROOT, b"cached", LARGE * 2)
        await trio.sleep(100)
        assert cluster.content(cached) == LARGE
        mount.chunks.are_down = False
        await mount.reaches(State.CONNECTED)
        assert cluster.content(cached) == LARGE * 2
        assert await mount.read_file(missing) == LARGE


async def test_a_transfer_ends_when_the_link_fails(autojump_clock, cluster):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await other.write_file(ROOT, b"file", LARGE)
        await mount.lookup(ROOT, b"file")
        mine = await mount.write_file(ROOT, b"mine", b"")
        handle = (await mount.open(mine, os.O_RDWR)).handle
        await mount.write(handle, 0, LARGE)
        mount.wire.go(silent=True)

        async def fetch():
            assert await refused(mount.open(inode, os.O_RDONLY)) is Code.NOT_CACHED

        with trio.fail_after(PROMPT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fetch)
                nursery.start_soon(mount.flush, handle)
        await mount.release(handle)
        assert await mount.read_file(mine) == LARGE
        await mount.come_back()
        assert cluster.content(mine) == LARGE


async def test_weakly_connected(autojump_clock, cluster):
    """Cached objects need no round trip; uncached objects are fetched."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        cached = await mount.write_file(ROOT, b"cached", LARGE)
        inodes = {}
        for name, content in ((b"small", SMALL), (b"large", LARGE)):
            inodes[name] = await other.write_file(ROOT, name, content)
        directory = (await other.mkdir(ROOT, b"directory", 0o755, ME)).attributes.inode
        await other.write_file(directory, b"below", SMALL)
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        calls = len(cluster.calls)
        assert await mount.read_file(cached) == LARGE
        await mount.write_file(ROOT, b"cached", SMALL)
        await mount.mkdir(ROOT, b"new", 0o755, ME)
        assert len(cluster.calls) == calls
        for name, content in ((b"small", SMALL), (b"large", LARGE)):
            found = (await mount.lookup(ROOT, name)).attributes.inode
            assert await mount.read_file(found) == content
            await mount.setattr(found, NewAttributes(mode=0o600), None)
            assert await mount.read_file(found) == content
        found = (await mount.lookup(ROOT, b"directory")).attributes.inode
        below = (await mount.lookup(found, b"below")).attributes.inode
        assert await mount.read_file(below) == SMALL
        await mount.unlink(found, b"below")
        mount.servers.connectivity.order = Order.NONE
        await mount.reaches(State.CONNECTED)
        assert cluster.content(cached) == SMALL + LARGE[5:]
        assert names(cluster) == [b"cached", b"directory", b"large", b"new", b"small"]
        assert names(cluster, directory) == []
        assert cluster.state.attributes(inodes[b"small"]).mode == 0o600


async def test_a_directory_created_offline_works_normally_after_reconnection(
    autojump_clock, cluster
):
    async with on_a_link(cluster) as mount:
        await mount.leave()
        directory = (await mount.mkdir(ROOT, b"directory", 0o755, ME)).attributes.inode
        await mount.come_back()
        for name in (b"one", b"two"):
            await mount.write_file(directory, name, name)
            handle = (await mount.opendir(directory)).handle
            assert (await mount.readdir(handle, 0))[-1][0].name == name


async def test_changes_of_others_are_seen_on_a_weak_connection(autojump_clock, cluster):
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", SMALL)
        assert await mount.read_file(inode) == SMALL
        mount.servers.connectivity.order = Order.WEAK
        await mount.reaches(State.WEAK)
        assert await mount.read_file(inode) == SMALL
        await other.write_file(ROOT, b"file", LARGE)
        await other.write_file(ROOT, b"new", SMALL)
        await trio.sleep(1)
        assert await mount.read_file(inode) == LARGE
        assert (await mount.lookup(ROOT, b"new")).attributes.size == len(SMALL)
