"""Listings are prefetched for programs that walk a tree."""

from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.prefetch import ReadTree

from .leased_files import names

ME = Caller(1000, 1000, 1, 0o022)
ROOT = 1
WIDE = 16


async def list_all(mount, inode):
    """Return the subdirectories' inode numbers by name."""
    handle = (await mount.opendir(inode)).handle
    found, cookie = {}, 0
    while entries := await mount.readdir(handle, cookie):
        found |= {one.name: one.attributes.inode for one, _ in entries}
        cookie = entries[-1][0].cookie
        assert all(one.attributes.kind is Kind.DIRECTORY for one, _ in entries)
    await mount.releasedir(handle)
    return found


async def make_tree(mount):
    """Create many sibling directories, each with one subdirectory."""
    top = (await mount.mkdir(ROOT, b"top", 0o755, ME)).attributes.inode
    for at in range(WIDE):
        inode = (await mount.mkdir(top, b"%d" % at, 0o755, ME)).attributes.inode
        await mount.mkdir(inode, b"in %d" % at, 0o755, ME)
    return top


async def test_the_next_listings_are_prefetched(autojump_clock, cluster, on):
    async with on("nfs", "strict") as (first, second):
        top = await make_tree(first)
        assert list(await list_all(second, ROOT)) == [b"top"]
        names(cluster)
        found = await list_all(second, top)
        assert list(found) == [b"%d" % at for at in range(WIDE)]
        sent = cluster.calls
        for at, inode in enumerate(found.values()):
            assert list(await list_all(second, inode)) == [b"in %d" % at]
        listed = [inode for one in sent if isinstance(one, ReadTree) for inode in one.inodes]
        assert len(listed) == len(set(listed)), "none of them twice"
        assert set(listed) >= set(found.values())
        assert len(sent) < WIDE / 2


async def test_listing_one_directory_prefetches_nothing(autojump_clock, cluster, on):
    async with on("nfs", "strict") as (first, second):
        top = await make_tree(first)
        await second.lookup(ROOT, b"top")
        names(cluster)
        await list_all(second, top)
        assert names(cluster).count("ReadDirectory") == 1


async def test_what_others_change_meanwhile_is_seen(autojump_clock, cluster, on):
    async with on("nfs", "strict") as (first, second):
        top = await make_tree(first)
        await list_all(second, ROOT)
        found = await list_all(second, top)
        await list_all(second, found[b"0"])
        await first.mkdir(found[b"1"], b"new", 0o755, ME)
        assert list(await list_all(second, found[b"1"])) == [b"in 1", b"new"]
