"""Names and attributes through the vfs: answers, and how many round trips they cost."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.modes import MODES, ValidityBasis
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import Lookup, RenameFlags

ME = Caller(1000, 1000, 1, 0o022)


def names(cluster):
    return [type(call).__name__ for call in cluster.calls]


async def refused(awaitable):
    with pytest.raises(TideError) as caught:
        await awaitable
    return caught.value.code


async def touch(mount, parent, name):
    known, opened = await mount.create(parent, name, 0o644, os.O_RDWR | os.O_EXCL, ME)
    await mount.flush(opened.handle)
    await mount.release(opened.handle)
    return known.attributes.inode


async def listed(mount, inode):
    handle = (await mount.opendir(inode)).handle
    found, cookie = [], 0
    while page := await mount.readdir(handle, cookie):
        found += [entry.name for entry, _ in page]
        cookie = page[-1][0].cookie
    await mount.releasedir(handle)
    return found


async def test_a_thousand_files_in_a_new_directory_cost_one_trip_each(autojump_clock, cluster, on):
    """The kernel looks a name up before creating it; in a new directory, the cache answers."""
    async with on("nfs") as mount:
        directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        cluster.calls.clear()
        for at in range(1000):
            with pytest.raises(TideError) as caught:
                mount.known_to_answer("lookup", directory, b"%d" % at)
            assert caught.value.code is Code.NO_ENTRY
            inode = await touch(mount, directory, b"%d" % at)
            known = mount.known_to_answer("lookup", directory, b"%d" % at)
            assert known.attributes.inode == inode
        assert names(cluster) == ["Create"] * 1000


async def test_lookups_are_answered_from_the_cache_for_a_while(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        inode = await touch(first, 1, b"file")
        known = await second.lookup(1, b"file")
        assert known.attributes.inode == inode
        assert 0 < known.attributes_ttl_ms <= 3000
        assert 0 < known.entry_ttl_ms <= 3000
        second.known_to_answer("lookup", 1, b"file")
        second.known_to_answer("getattr", inode, None)
        assert await refused(second.lookup(1, b"other")) is Code.NO_ENTRY
        with pytest.raises(TideError):
            second.known_to_answer("lookup", 1, b"other")
        await trio.sleep(4)
        cluster.calls.clear()
        await second.lookup(1, b"file")
        assert names(cluster) == ["Lookup"]
        await trio.sleep(100)
        known = await second.lookup(1, b"file")
        assert known.attributes_ttl_ms == 60_000, "what is old is trusted longer"


async def test_remote_changes_are_seen_when_the_directory_is_revalidated(
    autojump_clock, cluster, on
):
    async with on("nfs", "nfs") as (first, second):
        directory = (await first.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        await touch(first, directory, b"a")
        await second.lookup(1, b"folder")
        await touch(second, directory, b"b")
        with pytest.raises(TideError):
            first.known_to_answer("lookup", directory, b"b")
        await trio.sleep(4)
        assert (await first.lookup(directory, b"b")).attributes.kind is Kind.FILE
        await touch(second, directory, b"c")
        await touch(first, directory, b"d")
        assert (await first.lookup(directory, b"c")).attributes.kind is Kind.FILE, (
            "the version of our own reply told of another's change"
        )


async def test_mode_uncached_caches_nothing(autojump_clock, cluster, on):
    async with on("uncached", "uncached") as (first, second):
        inode = await touch(first, 1, b"file")
        known = await second.lookup(1, b"file")
        assert known.attributes_ttl_ms == known.entry_ttl_ms == 0
        await first.setattr(inode, NewAttributes(mode=0o600), None)
        assert (await second.getattr(inode, None)).attributes.mode == 0o600
        await first.rename(1, b"file", 1, b"moved", 0)
        assert await refused(second.lookup(1, b"file")) is Code.NO_ENTRY
        assert (await second.lookup(1, b"moved")).attributes.inode == inode


async def test_a_rename_between_two_names_of_one_file_changes_nothing(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode = await touch(mount, 1, b"one")
        await mount.link(inode, 1, b"two")
        for flags in (0, RenameFlags.EXCHANGE):
            await mount.rename(1, b"one", 1, b"two", flags)
            for name in (b"one", b"two"):
                assert mount.known_to_answer("lookup", 1, name).attributes.links == 2
                assert (await mount.lookup(1, name)).attributes.inode == inode


async def test_rename(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        one = await touch(mount, 1, b"one")
        two = await touch(mount, directory, b"two")
        await mount.rename(1, b"one", directory, b"two", 0)
        assert mount.known_to_answer("lookup", directory, b"two").attributes.inode == one
        assert await refused(mount.lookup(1, b"one")) is Code.NO_ENTRY
        assert await refused(mount.open(two, os.O_RDONLY)) is Code.STALE_HANDLE
        three = await touch(mount, 1, b"three")
        code = await refused(mount.rename(1, b"three", directory, b"two", RenameFlags.NOREPLACE))
        assert code is Code.EXISTS
        await mount.rename(1, b"three", directory, b"two", RenameFlags.EXCHANGE)
        assert (await mount.lookup(directory, b"two")).attributes.inode == three
        assert (await mount.lookup(1, b"three")).attributes.inode == one
        assert sorted(await listed(mount, 1)) == [b"folder", b"three"]


async def test_a_moved_directory_has_another_parent(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        outer = (await mount.mkdir(1, b"outer", 0o755, ME)).attributes.inode
        inner = (await mount.mkdir(1, b"inner", 0o755, ME)).attributes.inode
        assert mount.known_to_answer("lookup", inner, b"..").attributes.inode == 1
        await mount.rename(1, b"inner", outer, b"inner", 0)
        assert (await mount.lookup(inner, b"..")).attributes.inode == outer


async def test_links(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode = await touch(mount, 1, b"file")
        assert (await mount.link(inode, 1, b"second")).attributes.links == 2
        await mount.unlink(1, b"file")
        assert mount.known_to_answer("getattr", inode, None).attributes.links == 1
        assert (await mount.lookup(1, b"second")).attributes.inode == inode


async def test_a_replaced_file_that_is_open_keeps_its_bytes(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        known, opened = await mount.create(1, b"old", 0o644, os.O_RDWR, ME)
        await mount.write(opened.handle, 0, b"old")
        await touch(mount, 1, b"new")
        await mount.rename(1, b"new", 1, b"old", 0)
        assert bytes(await mount.read(opened.handle, 0, 10)) == b"old"
        await mount.write(opened.handle, 3, b"er")
        await mount.flush(opened.handle)
        shown = (await mount.getattr(known.attributes.inode, opened.handle)).attributes
        assert (shown.links, shown.size) == (0, 5)
        await mount.release(opened.handle)
        assert cluster.state.orphans() == []


async def test_rmdir_under_a_write_lease_detects_a_non_empty_directory_locally(
    autojump_clock, cluster, on
):
    async with on("strict", write_back=True) as mount:
        for _ in range(10):  # repeated changes to a directory acquire its write lease
            await mount.mknod(1, b"first", Kind.FILE, 0o644, 0, ME)
            await mount.unlink(1, b"first")
            await trio.sleep(0.1)
        assert await refused(mount.lookup(1, b"folder")) is Code.NO_ENTRY
        directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        await touch(mount, directory, b"file")
        cluster.calls.clear()
        with pytest.raises(TideError) as caught:
            mount.known_to_answer("rmdir", 1, b"folder")
        assert caught.value.code is Code.NOT_EMPTY
        mount.known_to_answer("unlink", directory, b"file")
        mount.known_to_answer("rmdir", 1, b"folder")
        assert cluster.calls == []


async def test_removing(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        await touch(mount, directory, b"file")
        assert await refused(mount.rmdir(1, b"folder")) is Code.NOT_EMPTY
        assert await refused(mount.unlink(1, b"folder")) is Code.IS_A_DIRECTORY
        await mount.unlink(directory, b"file")
        await mount.rmdir(1, b"folder")
        assert await refused(mount.lookup(1, b"folder")) is Code.NO_ENTRY
        await trio.sleep(100)
        assert (await mount.getattr(directory, None)).attributes.links == 0  # as on a local disk


async def test_symbolic_links_and_special_files(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        inode = (await mount.symlink(1, b"link", b"target", ME)).attributes.inode
        assert mount.known_to_answer("readlink", inode) == b"target"
        mount.vfs.attributes.forget(inode)
        assert await mount.readlink(inode) == b"target"
        fifo = await mount.mknod(1, b"fifo", Kind.FIFO, 0o600, 0, ME)
        assert fifo.attributes.kind is Kind.FIFO
        disk = await mount.mknod(1, b"disk", Kind.BLOCK_DEVICE, 0o600, 0x801, ME)
        assert disk.attributes.device == 0x801
        assert await refused(mount.symlink(1, b"x", b"t" * 5000, ME)) is Code.NAME_TOO_LONG
        assert await refused(touch(mount, 1, b"n" * 256)) is Code.NAME_TOO_LONG


async def test_listing_in_pages(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        wanted = [b"%d" % at for at in range(2500)]
        for name in wanted:
            await touch(mount, directory, name)
        handle = (await mount.opendir(directory)).handle
        cluster.calls.clear()
        found, cookie = [], 0
        while page := await mount.readdir(handle, cookie):
            taken = page[: 1 + len(found) % 300]  # the kernel takes what fits
            found += [entry.name for entry, _ in taken]
            cookie = taken[-1][0].cookie
        assert found == wanted
        assert names(cluster).count("ReadDirectory") == 3
        assert (await mount.readdir(handle, 0))[0][0].name == b"0", "rewound"


async def test_a_listing_fills_the_caches(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        for at in range(10):
            await touch(first, 1, b"%d" % at)
        assert len(await listed(second, 1)) == 10
        cluster.calls.clear()
        for at in range(10):
            known = second.known_to_answer("lookup", 1, b"%d" % at)
            second.known_to_answer("getattr", known.attributes.inode, None)
        with pytest.raises(TideError):
            second.known_to_answer("lookup", 1, b"11")


async def test_extended_attributes(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        inode = await touch(first, 1, b"file")
        with pytest.raises(TideError) as caught:
            first.known_to_answer("getxattr", inode, b"security.capability")
        assert caught.value.code is Code.NO_ATTRIBUTE
        await first.setxattr(inode, b"user.a", b"1", 0)
        assert first.known_to_answer("getxattr", inode, b"user.a") == b"1"
        assert first.known_to_answer("listxattr", inode) == [b"user.a"]
        assert await second.listxattr(inode) == [b"user.a"]
        assert await second.getxattr(inode, b"user.a") == b"1"
        await second.getattr(inode, None)
        await second.getxattr(inode, b"user.a")
        second.known_to_answer("getxattr", inode, b"user.a")
        await first.removexattr(inode, b"user.a")
        with pytest.raises(TideError):
            first.known_to_answer("getxattr", inode, b"user.a")
        await trio.sleep(100)
        await second.getattr(inode, None)
        assert await refused(second.getxattr(inode, b"user.a")) is Code.NO_ATTRIBUTE


async def test_writing_does_not_ask_for_extended_attributes(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        known, opened = await mount.create(1, b"file", 0o644, os.O_RDWR, ME)
        for at in range(3):
            with pytest.raises(TideError):
                mount.known_to_answer("getxattr", known.attributes.inode, b"security.capability")
            await mount.write(opened.handle, at, b"x")
            await mount.flush(opened.handle)


async def test_a_reply_that_was_overtaken_is_not_cached(autojump_clock, cluster, on):
    cluster.weather.slowest_s = 1
    async with on("nfs") as mount:
        inode = await touch(mount, 1, b"file")
        for mode in range(0o600, 0o640):
            mount.vfs.attributes.invalidate(inode)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mount.getattr, inode, None)
                nursery.start_soon(mount.setattr, inode, NewAttributes(mode=mode), None)
            assert mount.known_to_answer("getattr", inode, None).attributes.mode == mode


async def test_a_lookup_that_was_overtaken_by_an_unlink(autojump_clock, cluster, on):
    cluster.weather.slowest_s = 1
    async with on("nfs", "nfs") as (mount, other):
        for at in range(30):
            name = b"%d" % at
            await touch(other, 1, name)
            mount.vfs.names.forget(1)
            mount.vfs.attributes.invalidate(1)

            async def look(name=name):
                with suppress(TideError):
                    await mount.lookup(1, name)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(look)
                nursery.start_soon(mount.unlink, 1, name)
            assert await refused(mount.lookup(1, name)) is Code.NO_ENTRY


async def test_statfs_and_fsyncdir(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        assert (await mount.statfs(1)).total_bytes == 1 << 40
        handle = (await mount.opendir(1)).handle
        assert mount.known_to_answer("fsyncdir", handle) is None


@pytest.mark.parametrize("mode", ["strict", "afs"])
async def test_statfs_is_cached_while_the_mount_changes_nothing(autojump_clock, cluster, on, mode):
    async with on(mode) as mount:
        space = await mount.statfs(1)
        assert mount.known_to_answer("statfs", 1) == space
        await mount.mkdir(1, b"folder", 0o755, ME)
        cluster.calls.clear()
        await mount.statfs(1)
        await trio.sleep(60)
        await mount.statfs(1)
        assert len(cluster.calls) == 2


async def test_seeing_one_remote_change_reveals_all_earlier_ones(autojump_clock, cluster, on):
    """As git does: objects first, then the name of a branch that leads to them."""
    async with on("nfs", "nfs") as (first, second):
        objects = (await first.mkdir(1, b"objects", 0o755, ME)).attributes.inode
        branches = (await first.mkdir(1, b"branches", 0o755, ME)).attributes.inode
        with pytest.raises(TideError):
            first.known_to_answer("lookup", objects, b"object")
        with pytest.raises(TideError):
            first.known_to_answer("lookup", branches, b"main")
        await touch(second, objects, b"object")
        await touch(second, branches, b"main")
        with pytest.raises(TideError):
            first.known_to_answer("lookup", objects, b"object")  # still cached
        assert await listed(first, branches) == [b"main"]
        assert (await first.lookup(objects, b"object")).attributes.kind is Kind.FILE
        cluster.calls.clear()
        with pytest.raises(TideError):
            await first.lookup(objects, b"other")
        with pytest.raises(TideError):
            await first.lookup(objects, b"other")
        assert names(cluster) == ["Lookup"], "believed again"


async def test_a_directory_that_nobody_changed_is_listed_from_memory(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory = (await first.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        for at in range(300):
            await touch(first, directory, b"%d" % at)
        whole = await listed(first, directory)
        cluster.calls.clear()
        assert await listed(first, directory) == whole
        assert names(cluster) == ["GetAttributes"]
        await touch(second, directory, b"more")
        assert await listed(first, directory) == [*whole, b"more"]
        await trio.sleep(120)
        cluster.calls.clear()
        await listed(first, directory)
        assert "ReadDirectory" in names(cluster), "it renews all attributes at once"


@pytest.mark.parametrize("mode", ["nfs", "uncached", "strict", "afs"])
async def test_a_directory_that_is_removed_elsewhere_while_it_is_open(
    autojump_clock, cluster, on, mode
):
    async with on(mode, "nfs") as (first, second):
        directory = (await first.mkdir(1, b"folder", 0o755, ME)).attributes.inode
        await first.getattr(directory, None)
        handle = (await first.opendir(directory)).handle
        await trio.sleep(100)
        await second.rmdir(1, b"folder")
        known = await first.getattr(directory, None)
        assert known.attributes.kind is Kind.DIRECTORY
        assert known.attributes.links == 0
        assert known.attributes_ttl_ms == 0
        assert await first.readdir(handle, 0) == []
        first.vfs.releasedir(handle)
        if MODES[mode].leases:  # the caller arrived through a valid name
            assert (await first.getattr(directory, None)).attributes.links == 0
        else:  # makes the kernel look the name up again
            assert await refused(first.getattr(directory, None)) is Code.STALE_HANDLE
        believed = MODES[mode].entries.basis is ValidityBasis.UNTIL  # the name may have a new inode
        expected = Code.STALE_HANDLE if believed else Code.NO_ENTRY
        assert await refused(first.lookup(directory, b"name")) is expected


@pytest.mark.parametrize("mode", ["uncached", "nfs"])
async def test_a_lookup_that_a_rename_overtakes_finds_the_new_file(
    autojump_clock, cluster, on, mode
):
    async with on(mode) as mount:
        await touch(mount, 1, b"name")
        new = await touch(mount, 1, b"new")
        (servers,) = cluster.metas.values()

        async def overtaken(request, payload=()):
            reply = await servers.call(request, payload)
            if isinstance(request, Lookup):
                del servers.start
                await mount.rename(1, b"new", 1, b"name", RenameFlags(0))
            return reply

        await trio.sleep(100)  # the cached names expire
        servers.start = overtaken
        found = (await mount.lookup(1, b"name")).attributes
        assert (found.inode, found.links) == (new, 1)
