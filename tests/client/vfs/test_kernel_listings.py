"""When the kernel may keep its listing of a directory, and how many round trips that costs."""

import os
import random
from collections import Counter

import pytest
import trio
import trio.testing
from tidefs.client.cache.kernel_listings import KernelListings
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import ReadDirectory

ME = Caller(1000, 1000, 1, 0o022)
FOREVER_NS = 1 << 62
ENTRIES = 300
PAGES_OF_ENTRIES = 1100
"""Enough entries to need more than one page from the server."""
UNREAD = {"directory_access_times": False}
"""Options under which reading a directory causes no atime invalidation in the kernel."""


def asked(cluster):
    """Return the names of the requests since the previous call."""
    calls = [type(call).__name__ for call in cluster.calls]
    cluster.calls.clear()
    return calls


async def touch(mount, parent, name):
    known, opened = await mount.create(parent, name, 0o644, os.O_RDWR | os.O_EXCL, ME)
    await mount.release(opened.handle)
    return known.attributes.inode


async def new_directory(mount, entries=ENTRIES):
    """Create a directory that is old enough to have a time to live of one minute."""
    directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
    for at in range(entries):
        await touch(mount, directory, b"%d" % at)
    await trio.sleep(1000)
    mount.cluster.calls.clear()
    return directory


async def read(mount, handle, cookie=0):
    """Return all names after a cookie."""
    found = []
    while page := await mount.readdir(handle, cookie):
        found += [entry.name for entry, _ in page]
        cookie = page[-1][0].cookie
    return found


async def listed(mount, inode):
    """List a directory as ``ls`` does; return whether the kernel may keep its listing, and the
    names."""
    opened = await mount.opendir(inode)
    names = await read(mount, opened.handle)
    await mount.releasedir(opened.handle)
    return opened.keep_listing and opened.cache_listing, names


async def kept(mount, inode):
    return (await listed(mount, inode))[0]


async def test_the_first_opendir_sends_no_request(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        opened = mount.known_to_answer("opendir", directory)
        assert (opened.keep_listing, opened.cache_listing) == (False, True)
        assert len(await read(mount, opened.handle)) == ENTRIES
        assert asked(cluster) == ["ReadDirectory"]


async def test_an_unchanged_listing_is_revalidated_with_one_request(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await listed(mount, directory)
        asked(cluster)
        opened = await mount.opendir(directory)
        assert opened.keep_listing
        assert asked(cluster) == ["GetAttributes"]
        # The kernel may still have dropped its listing.
        assert len(await read(mount, opened.handle)) == ENTRIES
        assert asked(cluster) == []
        assert len(await read(mount, opened.handle)) == ENTRIES
        assert asked(cluster) == ["GetAttributes"], "rewound: what was made meanwhile must be seen"


async def test_the_revalidation_at_opendir_expires(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, 0)
        await listed(first, directory)
        opened = await first.opendir(directory)
        assert opened.keep_listing
        await touch(second, directory, b"more")
        await trio.sleep(100)
        assert await read(first, opened.handle) == [b"more"]


async def test_a_remote_change_invalidates_the_listing(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first)
        await listed(first, directory)
        await touch(second, directory, b"more")
        asked(cluster)
        keeps, names = await listed(first, directory)
        assert not keeps
        assert names[-1] == b"more"
        assert asked(cluster) == ["GetAttributes", "ReadDirectory"]
        assert await kept(first, directory)


async def test_a_local_change_invalidates_the_listing(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await listed(mount, directory)
        await mount.unlink(directory, b"7")
        opened = mount.known_to_answer("opendir", directory)
        assert not opened.keep_listing
        assert b"7" not in await read(mount, opened.handle)


async def test_a_local_change_during_revalidation(autojump_clock, cluster, on):
    cluster.weather.slowest_s = 1
    async with on("nfs") as mount:
        directory = await new_directory(mount, 60)
        done = []

        async def open_it():
            opened = await mount.opendir(directory)
            done.append(opened.keep_listing)
            await mount.releasedir(opened.handle)

        async def remove(name):
            await mount.unlink(directory, name)
            done.append("removed")

        for at in range(60):
            await listed(mount, directory)
            done.clear()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(open_it)
                nursery.start_soon(remove, b"%d" % at)
            assert done != ["removed", True]


async def test_a_listing_that_a_change_of_this_mount_overtakes(autojump_clock, cluster, on):
    cluster.weather.slowest_s = 1
    async with on("nfs") as mount:
        directory = await new_directory(mount, 60)
        found = []

        async def list_it():
            found[:] = (await listed(mount, directory))[1]

        for at in range(60):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(list_it)
                nursery.start_soon(mount.unlink, directory, b"%d" % at)
            opened = await mount.opendir(directory)
            assert not (opened.keep_listing and b"%d" % at in found)
            await mount.releasedir(opened.handle)


async def test_a_listing_that_the_client_has_evicted_is_not_kept(autojump_clock, cluster, on):
    """The client cannot tell whether the entries' attributes are valid."""
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await listed(mount, directory)
        mount.vfs.listings.forget(directory)
        assert not mount.known_to_answer("opendir", directory).keep_listing


async def test_a_listing_is_not_kept_when_the_attributes_of_an_entry_expire(
    autojump_clock, cluster, on
):
    """A listing renews all attributes at once; without one, each stat would send a request."""
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await listed(mount, directory)
        inode = (await mount.lookup(directory, b"7")).attributes.inode
        await mount.setattr(inode, NewAttributes(mode=0o600), None)  # time to live: seconds
        assert await kept(mount, directory)
        await trio.sleep(5)
        asked(cluster)
        assert not await kept(mount, directory)
        assert asked(cluster) == ["GetAttributes", "ReadDirectory"]
        assert await kept(mount, directory)


async def test_a_listing_is_not_kept_when_the_kernels_dentries_expire(autojump_clock, cluster, on):
    """The kernel would look up each name. The client answers from memory, but a listing is far
    cheaper."""
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await listed(mount, directory)
        await trio.sleep(50)
        await mount.readdir((await mount.opendir(directory)).handle, 0)
        for at in range(ENTRIES):
            inode = (await mount.lookup(directory, b"%d" % at)).attributes.inode
            mount.vfs.attributes.invalidate(inode)
            await mount.getattr(inode, None)
        await trio.sleep(15)
        asked(cluster)
        assert not await kept(mount, directory)
        assert asked(cluster) == ["GetAttributes"], "it comes from memory"


async def test_a_listing_that_mixes_two_versions_is_not_kept(autojump_clock, cluster, on):
    """The kernel appends the end of one version to the start of the other."""
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, PAGES_OF_ENTRIES)
        slow = (await first.opendir(directory)).handle
        page = await first.readdir(slow, 0)
        await second.unlink(directory, b"7")
        assert b"7" not in (await listed(first, directory))[1]
        await read(first, slow, page[-1][0].cookie)
        assert not await kept(first, directory)
        await first.releasedir(slow)
        assert not await kept(first, directory), "it is dropped at this open"
        assert await kept(first, directory)


async def test_an_open_at_a_newer_version_bypasses_the_kernels_listing(autojump_clock, cluster, on):
    """The kernel may still be adding an earlier reader's entries to its cached listing."""
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, PAGES_OF_ENTRIES)
        slow = (await first.opendir(directory)).handle
        page = await first.readdir(slow, 0)
        together = await first.opendir(directory)
        assert together.keep_listing
        assert together.cache_listing, "it is the same version"
        await second.unlink(directory, b"7")
        opened = await first.opendir(directory)
        assert (opened.keep_listing, opened.cache_listing) == (True, False)
        assert b"7" not in await read(first, opened.handle)
        await first.releasedir(opened.handle)
        await read(first, slow, page[-1][0].cookie)
        await first.releasedir(slow)
        await first.releasedir(together.handle)
        opened = await first.opendir(directory)
        assert (opened.keep_listing, opened.cache_listing) == (False, True)


async def test_opendir_while_a_page_is_in_flight(autojump_clock, cluster, on):
    cluster.weather.slowest_s = 1
    async with on("nfs") as mount:
        directory = await new_directory(mount, 3)
        handle = (await mount.opendir(directory)).handle
        for _ in range(2):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mount.readdir, handle, 0)
                await trio.testing.wait_all_tasks_blocked()
                opened = mount.known_to_answer("opendir", directory)
                assert (opened.keep_listing, opened.cache_listing) == (True, False)
        assert (await mount.opendir(directory)).cache_listing


async def test_an_open_but_unread_handle_does_not_prevent_caching(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, 3)
        await first.opendir(directory)
        for at in range(3):
            assert not await kept(first, directory) or not at
            assert await kept(first, directory)
            await touch(second, directory, b"more-%d" % at)


async def test_a_listing_that_was_overtaken_by_a_change(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, PAGES_OF_ENTRIES)
        handle = (await first.opendir(directory)).handle
        page = await first.readdir(handle, 0)
        await second.unlink(directory, b"7")
        await read(first, handle, page[-1][0].cookie)
        await first.releasedir(handle)
        asked(cluster)
        keeps, names = await listed(first, directory)
        assert not keeps
        assert b"7" not in names


async def test_the_start_of_a_listing_is_kept(autojump_clock, cluster, on):
    """Otherwise the kernel would have the end without the start, and never a complete listing
    again."""
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        await mount.readdir(handle, 0)
        await mount.releasedir(handle)
        assert await kept(mount, directory)


async def test_an_open_without_a_read_leaves_no_listing_to_keep(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount)
        await mount.releasedir((await mount.opendir(directory)).handle)
        assert not mount.known_to_answer("opendir", directory).keep_listing


async def test_a_mode_that_caches_nothing_lets_the_kernel_keep_nothing(autojump_clock, cluster, on):
    async with on("uncached") as mount:
        directory = await new_directory(mount, 3)
        for _ in range(2):
            opened = mount.known_to_answer("opendir", directory)
            assert (opened.keep_listing, opened.cache_listing) == (False, False)
            await read(mount, opened.handle)
            await mount.releasedir(opened.handle)


async def test_moving_a_directory_invalidates_its_listing(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount, 3)
        inner = (await mount.mkdir(directory, b"inner", 0o755, ME)).attributes.inode
        await touch(mount, inner, b"file")
        await listed(mount, inner)
        await mount.rename(directory, b"inner", 1, b"inner", 0)
        mount.vfs.attributes.invalidate(inner)
        await mount.getattr(inner, None)
        assert not await kept(mount, inner), "the kernel keeps .. as well"
        assert await kept(mount, inner)


async def test_a_kept_listing_updates_the_atime(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory = await new_directory(mount, 3)
        await listed(mount, directory)
        await trio.sleep(30)
        mount.vfs.readings.drop(directory)
        before_ns = (await mount.getattr(directory, None)).attributes.atime_ns
        await mount.setattr(directory, NewAttributes(atime_ns=0), None)
        assert (await mount.opendir(directory)).keep_listing
        assert (await mount.getattr(directory, None)).attributes.atime_ns > before_ns


async def test_a_remote_change_invalidates_the_kernels_attributes(autojump_clock, cluster, on):
    """On a rewind, the kernel compares its cached mtime with the mtime of its listing."""
    async with on("nfs", "nfs", **UNREAD) as (first, second):
        directory = await new_directory(first)
        await listed(first, directory)
        await touch(first, directory, b"own")
        assert first.kernel.told == []
        await touch(second, directory, b"more")
        await listed(first, directory)
        assert first.kernel.told == [(directory, True)]


async def test_attributes_that_the_kernel_is_requesting_are_not_invalidated(
    autojump_clock, cluster, on
):
    """The kernel does not cache a reply that a notification has overtaken."""
    async with on("nfs", "nfs", **UNREAD) as (first, second):
        directory = await new_directory(first)
        await listed(first, directory)
        await touch(second, directory, b"more")
        await trio.sleep(100)
        await first.getattr(directory, None)
        assert first.kernel.told == []


async def test_an_error_that_reveals_a_remote_change(autojump_clock, cluster, on):
    async with on("nfs", "nfs", **UNREAD) as (first, second):
        directory = await new_directory(first)
        await listed(first, directory)
        await second.unlink(directory, b"7")
        with pytest.raises(TideError):
            await first.unlink(directory, b"7")
        assert first.kernel.told == [(directory, True)]


class KernelListing:
    """A model of FOPEN_CACHE_DIR, sufficient to detect stale listings.

    The kernel appends entries that continue its cached listing, whichever handle they come from.
    """

    def __init__(self):
        self.drop()

    def drop(self):
        self.entries = []
        self.end = False

    def add(self, cookie, page):
        for entry, _ in page:
            if cookie == (self.entries[-1][1] if self.entries else 0) and not self.end:
                self.entries.append((entry.name, entry.cookie))
            cookie = entry.cookie
        if not page and self.entries and self.entries[-1][1] == cookie:
            self.end = True

    def is_right(self, entries):
        return self.entries == (entries if self.end else entries[: len(self.entries)])


@pytest.mark.full
@pytest.mark.parametrize("seed", range(8))
async def test_a_kept_listing_is_always_correct(autojump_clock, cluster, on, seed):
    """Three concurrent listings with delayed pages, while both mounts make changes."""
    dice = random.Random(seed)
    cluster.weather.slowest_s = 1
    count = Counter()
    async with on("nfs", "nfs") as (first, second):
        directory = await new_directory(first, 500)
        kernel = KernelListing()
        changing = trio.Lock()

        async def open_it():
            async with changing:
                opened = await first.opendir(directory)
                if opened.keep_listing and opened.cache_listing:
                    assert kernel.is_right(await entries_of(second, directory))
                    count[kernel.end] += 1
            if not opened.keep_listing:
                await trio.sleep(dice.random())
                kernel.drop()
            return opened

        async def list_it():
            for _ in range(25):
                opened, cookie = await open_it(), 0
                while dice.random() < 0.97:
                    page = await first.readdir(opened.handle, cookie)
                    page = page[: dice.randrange(1, 300)]
                    await trio.sleep(dice.random())
                    if opened.cache_listing:
                        kernel.add(cookie, page)
                    if not page:
                        break
                    cookie = page[-1][0].cookie
                await first.releasedir(opened.handle)
                await trio.sleep(dice.random() * 15)

        async def change_it():
            for at in range(30):
                await trio.sleep(dice.random() * 15)
                async with changing:
                    mount = dice.choice((first, second))
                    await mount.unlink(directory, b"%d" % at)
                    await touch(mount, directory, b"new-%d" % at)

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(list_it)
            nursery.start_soon(change_it)
    assert count.total() > 0


async def entries_of(mount, directory):
    """Return the server's current names and cookies."""
    found, cookie, end = [], 0, False
    while not end:
        reply = await mount.meta.call(ReadDirectory(directory, cookie, 1000))
        found += [(entry.name, entry.cookie) for entry in reply.entries]
        cookie, end = found[-1][1], reply.end
    return found


class TestKernelListings:
    def listing(self, listings, inode, version, until_ns=FOREVER_NS, *, keep=False):
        if not keep:
            listings.drop(inode)
        listings.begin(inode)
        listings.added(inode, version, until_ns)
        listings.end(inode)

    def test_a_listing_expires_with_its_dentries(self):
        listings = KernelListings()
        self.listing(listings, 5, 3, until_ns=100)
        self.listing(listings, 5, 3, until_ns=200, keep=True)
        assert listings.version(5, 99) == 3
        assert listings.version(5, 100) is None, "those that were told first"
        self.listing(listings, 5, 3, until_ns=200)
        assert listings.version(5, 100) == 3, "they were told anew"

    def test_the_earliest_dentry_expiry_applies(self):
        listings = KernelListings()
        listings.begin(5)
        listings.added(5, 3, 200)
        listings.added(5, 3, 100)
        assert listings.version(5, 99) == 3
        assert listings.version(5, 100) is None

    def test_entries_are_added_to_a_kept_listing(self):
        listings = KernelListings()
        self.listing(listings, 5, 3)
        self.listing(listings, 5, 4, keep=True)
        assert listings.version(5, 0) is None
        self.listing(listings, 5, 4)
        assert listings.version(5, 0) == 4

    def test_bounds(self):
        listings = KernelListings(capacity=2)
        for inode in (5, 6, 7):
            self.listing(listings, inode, 3)
        assert [listings.version(inode, 0) for inode in (5, 6, 7)] == [None, 3, 3]
        self.listing(listings, 8, 3)
        self.listing(listings, 8, 4, keep=True)
        assert listings.version(6, 0) is None
        assert listings.version(7, 0) == 3, "what nothing is known of takes no room"
        self.listing(listings, 9, 3)
        assert listings.version(7, 0) == 3
        listings.forget(7)
        assert listings.version(7, 0) is None

    def test_an_open_listing_is_forgotten_too(self):
        listings = KernelListings()
        listings.begin(5)
        listings.added(5, 3, FOREVER_NS)
        listings.forget(5)
        listings.added(5, 3, FOREVER_NS)
        listings.end(5)
        assert listings.version(5, 0) is None
