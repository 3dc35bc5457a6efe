"""What is available offline: the hoard, and files that were used."""

import os

import pytest
import trio
from tidefs.client.coda.hoard import refresh
from tidefs.client.coda.hoard.hoard import Hoard
from tidefs.client.coda.tree.records import HoardCheck
from tidefs.client.wholefile import space
from tidefs.client.wholefile.fetch import Fetcher
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import HOARD_WALK_MS, KIB, MIB
from tidefs.tests.client.disconnected import cut_link
from tidefs.tests.client.disconnected.cut_link import ME, ROOT
from tidefs.tests.client.wholefile.link_scenes import SOON, hoarding, new_disk, refused
from trio.testing import wait_all_tasks_blocked

SMALL, LARGE = b"small" * 100, b"large" * 10 * KIB
REFRESHED_S = 3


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


async def test_hoarded_files_are_available_offline(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await make_tree(other)
        mount.hoard.add("project/", 10, recursive=True)
        assert (await mount.hoard.status()).missing == [
            f"/project/source/{name}: it was not fetched yet"
            for name in ("one", "two", "three", "large")
        ]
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


async def test_a_walk_counts_exactly_what_it_has_fetched(autojump_clock, cluster, monkeypatch):
    """Automatic walks are off: they would fetch the files first."""
    monkeypatch.setattr(Hoard, "_walk_regularly", staticmethod(trio.sleep_forever))

    async def fetched():
        await trio.sleep(REFRESHED_S)
        walked = await mount.hoard.walk()
        return walked.fetched, walked.fetched_bytes

    async with hoarding(cluster) as (mount, other):
        await other.write_file(ROOT, b"small", SMALL)
        await other.write_file(ROOT, b"large", LARGE)
        mount.hoard.add("/small", 10, recursive=False)
        assert await fetched() == (1, len(SMALL))
        assert await fetched() == (0, 0)
        mount.hoard.add("/large", 10, recursive=False)
        await other.write_file(ROOT, b"small", 2 * SMALL)
        assert await fetched() == (2, 2 * len(SMALL) + len(LARGE))


async def test_a_walk_without_changes_sends_no_requests(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await make_tree(other)
        mount.hoard.add("/project", 10, recursive=True)
        await mount.hoard.walk()
        cluster.calls.clear()
        assert (await mount.hoard.walk()).fetched == 0
        assert cluster.calls == []


async def test_remote_changes_are_fetched_automatically(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        project = await make_tree(other)
        mount.hoard.add("/project", 10, recursive=True)
        await trio.sleep(REFRESHED_S)
        source = (await other.lookup(project, b"source")).attributes.inode
        await other.write_file(source, b"one", b"new")
        await other.write_file(source, b"four", b"four")
        await trio.sleep(REFRESHED_S)
        await mount.leave()
        assert await read(mount, "/project/source/one") == b"new" + SMALL[3:] + b"one"
        assert await read(mount, "/project/source/four") == b"four"


async def test_a_reconnection_starts_a_walk(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        mount.hoard.add("/project", 10, recursive=True)
        await trio.sleep(REFRESHED_S)
        await mount.leave()
        await make_tree(other)
        await mount.come_back()
        await trio.sleep(HOARD_WALK_MS / 100_000)
        await mount.leave()
        assert await read(mount, "/project/source/one") == SMALL + b"one"


async def test_used_files_are_available_offline_without_a_hoard(autojump_clock, cluster):
    """Reading one file caches all names of its directory, so new files can be created offline."""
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
    """The older version is shown with its own size, and a change based on it is a conflict."""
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
        mount.containers.space.capacity_bytes = len(LARGE) * 2
        mount.hoard.add("/low", 1, recursive=False)
        mount.hoard.add("/high", 2, recursive=False)
        walked = await mount.hoard.walk()
        assert walked.missing == ["/low: the cache is too small for it (-o cache=SIZE)"]
        for name in ("/other", "/low", "/other"):
            assert await read(mount, name) == LARGE
        assert mount.containers.space.bytes <= mount.containers.space.capacity_bytes
        await mount.leave()
        assert await read(mount, "/high") == LARGE
        assert await read(mount, "/other") == LARGE
        assert await refused(read(mount, "/low")) is Code.NOT_CACHED


async def test_adding_and_removing_hoard_entries(autojump_clock, cluster):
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


async def test_the_number_of_cached_inodes_is_limited(autojump_clock, cluster, monkeypatch):
    """Hoarded and locally changed inodes are retained."""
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
        monkeypatch.setattr(refresh, "OFFLINE_INODES_MAX", 50)
        monkeypatch.setattr("tidefs.client.coda.hoard.refresh.RECENT", 0)
        await trio.sleep(SOON)
        assert mount.local.tree.count <= 50
        await mount.leave()
        assert await read(mount, "/7/9") == b""


# --- nothing evicts the hoard

FILES = 6


async def hoard_files(mount, other):
    """Hoard /kept with some files, and return its inode number."""
    kept = (await other.mkdir(ROOT, b"kept", 0o755, ME)).attributes.inode
    for number in range(FILES):
        await other.write_file(kept, b"%d" % number, LARGE)
    mount.hoard.add("/kept", 10, recursive=True)
    assert (await mount.hoard.walk()).missing == []
    return kept


async def check_hoard_offline(mount):
    if not mount.servers.emulates:
        await mount.leave()
    for number in range(FILES):
        assert await read(mount, f"/kept/{number}") == LARGE


@pytest.mark.parametrize("is_offline", [False, True])
async def test_a_full_disk_evicts_only_other_files(autojump_clock, cluster, is_offline):
    async with hoarding(cluster, disk=new_disk(capacity_bytes=8 * MIB)) as (mount, other):
        await hoard_files(mount, other)
        unhoarded = await other.write_file(ROOT, b"other", LARGE)
        await read(mount, "/other")
        await trio.sleep(SOON)
        if is_offline:
            await mount.leave()
        _, opened = await mount.create(ROOT, b"huge", 0o644, os.O_RDWR, ME)
        with pytest.raises(TideError) as caught:  # noqa: PT012
            for at in range(0, 8 * MIB, 256 * KIB):
                await mount.write(opened.handle, at, b"x" * 256 * KIB)
        assert caught.value.code is Code.NO_SPACE
        assert mount.containers.newest(unhoarded) is None
        await mount.unlink(ROOT, b"huge")
        await mount.release(opened.handle)
        await check_hoard_offline(mount)


async def test_a_file_larger_than_the_cache_evicts_only_other_files(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        mount.containers.space.capacity_bytes = 10 * len(LARGE)
        await hoard_files(mount, other)
        await other.write_file(ROOT, b"huge", 11 * LARGE)
        assert await read(mount, "/huge") == 11 * LARGE
        assert mount.containers.space.bytes == FILES * len(LARGE)
        await check_hoard_offline(mount)


async def test_the_count_limit_applies_to_other_files(autojump_clock, cluster, monkeypatch):
    monkeypatch.setattr(space, "COUNT_MAX", 2)
    async with hoarding(cluster) as (mount, other):
        await hoard_files(mount, other)
        for name in "abcd":
            await other.write_file(ROOT, name.encode(), LARGE)
            await read(mount, name)
        assert len(mount.containers.inodes()) == FILES + 2
        await check_hoard_offline(mount)


async def test_the_hoard_is_kept_before_the_first_walk(autojump_clock, cluster, monkeypatch):
    """The cache is over its capacity at the start, and the hoarded files are the oldest."""
    disk = new_disk()
    async with hoarding(cluster, disk=disk) as (mount, other):
        await hoard_files(mount, other)
        await other.write_file(ROOT, b"other", 9 * LARGE)
        await read(mount, "/other")
        await mount.local.journal.close()
    monkeypatch.setattr(cut_link, "FILE_CACHE_BYTES", 8 * len(LARGE))
    async with hoarding(cluster, disk=disk, linked=False) as (mount, _):
        await check_hoard_offline(mount)
        await mount.come_back()
        await read(mount, "/kept/0")
        assert mount.containers.space.bytes == FILES * len(LARGE)


@pytest.mark.parametrize("why", ["too large", "no chunkserver", "always changing"])
async def test_an_older_version_stays_until_the_newer_one_is_cached(
    autojump_clock, cluster, monkeypatch, why
):
    async with hoarding(cluster) as (mount, other):
        mount.containers.space.capacity_bytes = 10 * len(LARGE)
        kept = await hoard_files(mount, other)
        await other.write_file(kept, b"0", b"new" * len(LARGE) * (4 if why == "too large" else 1))
        await other.vfs.core.write_back.flush()
        mount.containers.space.capacity_bytes = 12 * len(LARGE)
        mount.chunks.are_down = why == "no chunkserver"
        if why == "always changing":
            is_outdated = Fetcher._is_outdated

            async def overtaken(self, file, container):
                container.version -= 1
                return await is_outdated(self, file, container)

            monkeypatch.setattr(Fetcher, "_is_outdated", overtaken)
        walked = await mount.hoard.walk()
        assert [line.split(":")[0] for line in walked.missing] == ["/kept/0"]
        mount.containers.space.clear()
        await check_hoard_offline(mount)
        assert (await mount.hoard.status()).check.outdated == 1


async def test_a_failed_listing_releases_nothing(autojump_clock, cluster, monkeypatch):
    async def fail(directory, inodes=()):
        raise TideError(Code.TIMED_OUT, "the listing")

    async with hoarding(cluster) as (mount, other):
        kept = await hoard_files(mount, other)
        for directory in (ROOT, kept):
            await other.write_file(directory, b"new", b"new")
        monkeypatch.setattr(mount.hoard.refresher, "names", fail)
        walked = await mount.hoard.walk()
        assert walked.missing
        assert not walked.is_current
        mount.containers.space.clear()
        await check_hoard_offline(mount)


async def test_a_file_saved_into_the_hoard_is_kept_before_the_next_walk(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await hoard_files(mount, other)
        await other.write_file(ROOT, b"single", b"old")
        mount.hoard.add("/single", 10, recursive=False)
        await trio.sleep(REFRESHED_S)
        kept = (await mount.lookup(ROOT, b"kept")).attributes.inode
        for directory, name in ((kept, b"0"), (ROOT, b"single")):
            await mount.write_file(ROOT, b"saved", LARGE)
            await mount.rename(ROOT, b"saved", directory, name, 0)
        await trio.sleep(SOON)
        mount.containers.space.clear()
        await check_hoard_offline(mount)
        assert await read(mount, "/single") == LARGE


async def test_removing_the_last_entry_releases_its_files_offline(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        await hoard_files(mount, other)
        await mount.leave()
        mount.hoard.remove("/kept")
        await wait_all_tasks_blocked()
        mount.containers.space.clear()
        assert mount.containers.space.bytes == 0


# --- status


async def test_status_compares_with_the_servers(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        kept = await hoard_files(mount, other)
        below = (await other.mkdir(kept, b"below", 0o755, ME)).attributes.inode
        await other.write_file(below, b"new", b"new")
        await other.write_file(kept, b"0", b"changed")
        cached_bytes = mount.containers.space.bytes
        found = await mount.hoard.status()
        assert sorted(found.missing) == [
            "/kept/0: only an older version is cached",
            "/kept/below/new: it was not fetched yet",
        ]
        assert found.is_current
        assert mount.containers.space.bytes == cached_bytes


async def test_a_replaced_file_is_fetched_as_soon_as_status_sees_it(autojump_clock, cluster):
    async with hoarding(cluster) as (mount, other):
        kept = await hoard_files(mount, other)
        await other.write_file(kept, b"saved", LARGE)
        await other.rename(kept, b"saved", kept, b"0", 0)
        assert (await mount.hoard.status()).missing == ["/kept/0: it was not fetched yet"]
        await trio.sleep(SOON)
        await check_hoard_offline(mount)


async def test_offline_status_has_the_age_of_the_last_comparison(autojump_clock, cluster):
    disk = new_disk()
    async with hoarding(cluster, disk=disk) as (mount, other):
        await hoard_files(mount, other)
        check = (await mount.hoard.status()).check
        mount.wire.go(silent=True)  # the outage is not detected yet
        await other.write_file(ROOT, b"new", b"")
        found = await mount.hoard.status()
        assert (found.check, found.is_current, found.missing) == (check, False, [])
        await trio.sleep(60)
        await mount.local.journal.close()
    async with hoarding(cluster, disk=disk, linked=False) as (mount, _):
        await mount.leave()
        assert (await mount.hoard.status()).check == check
        assert mount.hoard.age_ms(check) >= 60_000
        assert mount.hoard.age_ms(HoardCheck(2 * mount.servers.clock.wall_ns())) is None
        mount.hoard.add("/kept", 20, recursive=True)
        assert (await mount.hoard.status()).check == check
        mount.hoard.add("/new", 20, recursive=True)
        assert (await mount.hoard.status()).check == HoardCheck()
