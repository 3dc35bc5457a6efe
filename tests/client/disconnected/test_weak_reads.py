"""On a weak link, uncached files are read from the servers."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import Create, Publish
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, Order, State, on_a_link

LARGE = b"0123456789abcdef" * 4096


async def weaken(mount):
    mount.servers.connectivity.order = Order.WEAK
    await mount.reaches(State.WEAK)


@pytest.mark.parametrize("content", [b"small", LARGE])
@pytest.mark.parametrize("is_changed", [False, True])
async def test_an_uncached_file_is_fetched(autojump_clock, cluster, content, is_changed):
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", content)
        mount.containers.space.clear()
        await weaken(mount)
        if is_changed:
            await mount.setattr(inode, NewAttributes(mode=0o600), None)
        assert await mount.read_file(inode) == content
        known = await mount.getattr(inode, None)
        assert known.attributes.mode == (0o600 if is_changed else 0o644)
        await mount.leave()
        assert await mount.read_file(inode) == content, "it is here now"


async def test_new_bytes_are_not_sent_before_the_log(autojump_clock, cluster):
    """The connection may become weak while the data waits to be sent."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"old")
        await weaken(mount)
        with pytest.raises(TideError) as caught:
            await mount.servers.exchange(Publish(inode, 0, 3, None, 0), [b"new"])
        assert caught.value.code is Code.NOT_CACHED, "so that they are stored here"
        assert cluster.content(inode) == b"old"


async def test_a_file_created_by_another_client(autojump_clock, cluster):
    """The file can be read and changed immediately, although this client has never seen it."""
    async with on_a_link(cluster) as mount:
        await weaken(mount)
        other = FakeMeta(cluster)
        create = Create(ROOT, b"file", Kind.FILE, 0o666, 0, 0, 0, exclusive=True, open=False)
        made = await other.call(create)
        await other.exchange(Publish(made.attributes.inode, 0, 4, None, 0), [b"made"])
        found = await mount.lookup(ROOT, b"file")
        inode = found.attributes.inode
        assert await mount.read_file(inode) == b"made"
        opened = await mount.open(inode, os.O_RDWR)
        await mount.write(opened.handle, 0, b"f")
        await mount.flush(opened.handle)
        await mount.release(opened.handle)
        assert await mount.read_file(inode) == b"fade"


async def test_a_fetch_returns_a_version_changed_by_another_client(autojump_clock, cluster):
    """The fetched data is not mistaken for the cached version, and later writes do not conflict."""
    async with on_a_link(cluster) as mount:
        inode = await mount.write_file(ROOT, b"file", b"before")
        mount.containers.space.clear()
        await weaken(mount)
        await mount.setattr(inode, NewAttributes(mode=0o600), None)
        other = FakeMeta(cluster)
        await other.exchange(Publish(inode, 0, 7, None, 0), [b"changed"])
        assert await mount.read_file(inode) == b"changed"
        assert (await mount.getattr(inode, None)).attributes.mode == 0o600
        await mount.write_file(ROOT, b"file", b"ours")
        mount.servers.connectivity.order = Order.NONE
        await mount.reaches(State.CONNECTED)
        assert cluster.content(inode).startswith(b"ours")
        assert not list(mount.local.conflicts.all())


async def test_a_change_in_flight_when_the_link_becomes_weak_is_cached(autojump_clock, cluster):
    async with on_a_link(cluster) as mount:
        await mount.write_file(ROOT, b"old", b"")
        mount.wire.go(silent=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mount.mkdir, ROOT, b"new", 0o755, ME)
            await trio.sleep(0.1)
            mount.servers.connectivity.order = Order.WEAK
            mount.servers.connection.decide()
            mount.wire.go()
        assert mount.servers.state is State.WEAK
        assert mount.local.tree.find(ROOT, b"new")


async def test_a_write_to_a_version_that_only_the_layout_has_revealed(autojump_clock, cluster):
    """The cached attributes are older than the fetched bytes, so the offline version must follow
    the fetched one."""
    async with on_a_link(cluster) as mount, on_a_link(cluster) as other:
        inode = await mount.write_file(ROOT, b"file", LARGE)
        await mount.leave(expires=True)
        mount.containers.space.clear()
        with pytest.raises(TideError):
            await mount.read_file(inode)
        for text in (b"one", b"two", b"six"):
            await rewrite(other, inode, text)
        await other.leave(expires=True)
        await other.come_back()
        mount.wire.meta.lose_session()
        mount.wire.go()
        await weaken(mount)
        await rewrite(mount, inode, b"mine")
        assert (await mount.read_file(inode))[:4] == b"mine"
        mount.servers.connectivity.order = Order.NONE
        await mount.come_back()
        assert cluster.content(inode)[:4] == b"mine"


async def rewrite(mount, inode, text):
    handle = (await mount.open(inode, os.O_RDWR)).handle
    await mount.write(handle, 0, text)
    await mount.flush(handle)
    await mount.release(handle)
