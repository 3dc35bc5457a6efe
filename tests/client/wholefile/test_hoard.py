"""What is here when the link goes: the hoard, and what was used."""

from contextlib import asynccontextmanager

import pytest
import trio
from tidefs.client.coda.hoard import used_inodes
from tidefs.client.coda.hoard.hoard import open_hoard
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import HOARD_CHANGED_MS, HOARD_WALK_MS, KIB, USED_SOON_MS
from tidefs.tests.client.disconnected.cut_link import ME, ROOT, on_a_link

SMALL, LARGE = b"small" * 100, b"large" * 10 * KIB
SOON = 3 * USED_SOON_MS / 1000


@asynccontextmanager
async def hoarding(cluster):
    """A mount on a link, with its hoard, and another mount."""
    async with (
        on_a_link(cluster) as mount,
        on_a_link(cluster) as other,
        trio.open_nursery() as nursery,
    ):
        parts = mount.local, mount.servers, mount.containers, mount.vfs
        mount.hoard = open_hoard(*parts, nursery)
        with trio.fail_after(5 * HOARD_WALK_MS / 1000):
            yield mount, other
        nursery.cancel_scope.cancel()


async def make_tree(mount):
    """The inode of /project."""
    project = (await mount.mkdir(ROOT, b"project", 0o755, ME)).attributes.inode
    source = (await mount.mkdir(project, b"source", 0o755, ME)).attributes.inode
    for name in (b"one", b"two", b"three"):
        await mount.write_file(source, name, SMALL + name)
    large = await mount.write_file(source, b"large", LARGE)
    await mount.setxattr(large, b"user.kind", b"large", 0)
    await mount.symlink(project, b"link", b"source/one", ME)
    await mount.write_file(project, b"empty", b"")
    return project


async def read(mount, path):
    inode = ROOT
    for name in path.encode().strip(b"/").split(b"/"):
        inode = (await mount.lookup(inode, name)).attributes.inode
    return await mount.read_file(inode)


async def listed(mount, inode):
    handle = (await mount.opendir(inode)).handle
    found = [entry.name for entry, _ in await mount.readdir(handle, 0)]
    mount.vfs.releasedir(handle)
    return found


async def refused(coming):
    with pytest.raises(TideError) as caught:
        await coming
    return caught.value.code


async def test_what_is_hoarded_is_here_when_the_link_goes(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await make_tree(other)
        mount.hoard.add("project/", 10, recursive=True)
        assert (await mount.hoard.status()).missing == ["/project: it is not known here"]
        walked = await mount.hoard.walk()
        assert walked.missing == []
        assert (walked.objects, walked.fetched) == (8, 4)
        assert (await mount.hoard.status())[:2] == walked[:2]
        await mount.leave()
        assert await read(mount, "/project/source/two") == SMALL + b"two"
        assert await read(mount, "/project/source/large") == LARGE
        project = (await mount.lookup(ROOT, b"project")).attributes.inode
        assert await listed(mount, project) == [b"source", b"link", b"empty"]
        link = (await mount.lookup(project, b"link")).attributes.inode
        assert await mount.readlink(link) == b"source/one"
        source = (await mount.lookup(project, b"source")).attributes.inode
        large = (await mount.lookup(source, b"large")).attributes.inode
        assert await mount.getxattr(large, b"user.kind") == b"large"
        assert await refused(mount.getxattr(large, b"security.capability")) is Code.NO_ATTRIBUTE
        assert await refused(mount.hoard.walk()) is Code.DISCONNECTED


async def test_a_walk_without_changes_asks_nothing(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await make_tree(other)
        mount.hoard.add("/project", 10, recursive=True)
        await mount.hoard.walk()
        cluster.calls.clear()
        assert (await mount.hoard.walk()).fetched == 0
        assert cluster.calls == []


async def test_changes_of_others_are_fetched_by_themselves(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        project = await make_tree(other)
        mount.hoard.add("/project", 10, recursive=True)
        await trio.sleep(2 * HOARD_CHANGED_MS / 1000)
        source = (await other.lookup(project, b"source")).attributes.inode
        await other.write_file(source, b"one", b"new")
        await other.write_file(source, b"four", b"four")
        await trio.sleep(2 * HOARD_CHANGED_MS / 1000)
        await mount.leave()
        assert await read(mount, "/project/source/one") == b"new" + SMALL[3:] + b"one"
        assert await read(mount, "/project/source/four") == b"four"


async def test_after_a_reconnection_it_walks(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        mount.hoard.add("/project", 10, recursive=True)
        await trio.sleep(2 * HOARD_CHANGED_MS / 1000)
        await mount.leave()
        await make_tree(other)
        await mount.come_back()
        await trio.sleep(HOARD_WALK_MS / 100_000)
        await mount.leave()
        assert await read(mount, "/project/source/one") == SMALL + b"one"


async def test_what_was_used_works_without_a_hoard(autojump_clock, cluster):
    """One file of a directory was read. Then all its names are known, and there can be new ones."""
    async with hoarding(cluster) as (mount, other):
        project = await make_tree(other)
        assert await read(mount, "/project/source/one") == SMALL + b"one"
        await trio.sleep(SOON)
        await mount.leave()
        assert await read(mount, "/project/source/one") == SMALL + b"one"
        source = (await mount.lookup(project, b"source")).attributes.inode
        assert await listed(mount, source) == [b"one", b"two", b"three", b"large"]
        assert await listed(mount, ROOT) == [b"project"]
        assert await refused(mount.lookup(source, b"new")) is Code.NO_ENTRY
        await mount.write_file(source, b"new", b"new")
        assert await refused(read(mount, "/project/source/two")) is Code.NOT_CACHED
        link = (await mount.lookup(project, b"link")).attributes.inode
        assert await mount.readlink(link) == b"source/one"


async def test_an_older_version_can_be_read_and_changed(autojump_clock, cluster):
    """It is shown with its own size, and a change on top of it is a conflict."""
    async with hoarding(cluster) as (mount, other):
        inode = await other.write_file(ROOT, b"file", SMALL)
        assert await read(mount, "/file") == SMALL
        await other.write_file(ROOT, b"file", LARGE)
        assert (await mount.getattr(inode, None)).attributes.size == len(LARGE)
        await mount.leave()
        assert (await mount.getattr(inode, None)).attributes.size == len(SMALL)
        assert await read(mount, "/file") == SMALL
        await mount.come_back()
        assert (await mount.getattr(inode, None)).attributes.size == len(LARGE)
        assert await read(mount, "/file") == LARGE
        await other.write_file(ROOT, b"file", SMALL)
        await mount.getattr(inode, None)
        await mount.leave()
        await mount.write_file(ROOT, b"file", b"here")
        await mount.come_back()
        assert len(list(mount.local.conflicts.all())) == 1
        assert await read(mount, "/file") == SMALL + LARGE[len(SMALL) :]


async def test_the_higher_priority_stays(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        for name in (b"low", b"high", b"other"):
            await other.write_file(ROOT, name, LARGE)
        mount.containers.capacity_bytes = len(LARGE) * 2
        mount.hoard.add("/low", 1, recursive=False)
        mount.hoard.add("/high", 2, recursive=False)
        walked = await mount.hoard.walk()
        assert walked.missing == ["/low: the cache is too small for it (-o cache=SIZE)"]
        for name in ("/other", "/low", "/other"):
            assert await read(mount, name) == LARGE
        assert mount.containers.bytes <= mount.containers.capacity_bytes
        await mount.leave()
        assert await read(mount, "/high") == LARGE
        assert await read(mount, "/other") == LARGE
        assert await refused(read(mount, "/low")) is Code.NOT_CACHED


async def test_the_list(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, _):
        hoard = mount.hoard
        hoard.add("/b/../a//", 5, recursive=False)
        hoard.add("/z\udcff", 7, recursive=True)
        hoard.add("/a", 6, recursive=True)
        assert [tuple(one) for one in map(fields, hoard.all())] == [
            ("/z\udcff", 7, True),
            ("/a", 6, True),
        ]
        assert hoard.remove("a/")
        assert not hoard.remove("/a")
        with pytest.raises(TideError, match="between 1 and 1000"):
            hoard.add("/a", 0, recursive=False)


def fields(entry):
    return entry.path, entry.priority, entry.recursive


async def test_what_is_known_has_a_limit(autojump_clock, cluster, monkeypatch):
    """What is hoarded or changed here stays."""
    async with hoarding(cluster) as (mount, other):
        for number in range(10):
            made = await other.mkdir(ROOT, b"%d" % number, 0o755, ME)
            for name in range(10):
                await other.write_file(made.attributes.inode, b"%d" % name, b"")
            await mount.lookup(made.attributes.inode, b"1")
        mount.hoard.add("/7", 1, recursive=True)
        await mount.hoard.walk()
        await trio.sleep(SOON)
        assert mount.local.tree.count == 111
        monkeypatch.setattr(used_inodes, "KNOWN_INODES_MAX", 50)
        monkeypatch.setattr("tidefs.client.coda.hoard.refresh.RECENT", 0)
        await trio.sleep(SOON)
        assert mount.local.tree.count <= 50
        await mount.leave()
        assert await read(mount, "/7/9") == b""
