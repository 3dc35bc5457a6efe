"""Listings of directories that change meanwhile, and listings that are not read in their order."""

import os
import random

import pytest
import trio
from tidefs.client.modes import MODES
from tidefs.client.vfs import directories
from tidefs.client.vfs.interface import Caller, NewAttributes

ME = Caller(1000, 1000, 1, 0o022)
PAGE_ENTRIES = 20
ENTRIES = 50


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch):
    monkeypatch.setattr(directories, "READDIR_ENTRIES_MAX", PAGE_ENTRIES)


async def new_directory(mount, entries=ENTRIES):
    """A directory, and the names in it."""
    directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
    names = [b"%d" % at for at in range(entries)]
    for name in names:
        _, opened = await mount.create(directory, name, 0o644, os.O_RDWR | os.O_EXCL, ME)
        await mount.release(opened.handle)
    return directory, names


async def entries(mount, handle, cookie=0):
    """Entry for entry, as readdir(3) has them behind a cookie."""
    while page := await mount.readdir(handle, cookie):
        for entry, _ in page[:7]:  # the kernel takes what fits
            yield entry
            cookie = entry.cookie


def questions(cluster):
    """How many there were since the last look."""
    count = len(cluster.calls)
    cluster.calls.clear()
    return count


@pytest.mark.parametrize("write_back", [False, True])
@pytest.mark.parametrize("mode", MODES)
async def test_a_listing_ends_though_all_in_it_is_renamed(
    autojump_clock, cluster, on, mode, write_back
):
    async with on(mode, write_back=write_back) as mount:
        directory, names = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        for _ in range(2):  # and again, as after rewinddir(3)
            found = []
            async for entry in entries(mount, handle):
                found.append(entry.name)
                await mount.rename(directory, entry.name, directory, b"away", 0)
                await mount.rename(directory, b"away", directory, entry.name, 0)
                assert len(found) <= len(names)
            assert found == names


async def test_a_listing_that_goes_on_elsewhere_ends(autojump_clock, cluster, on):
    """As after seekdir(3), or when the kernel has shown the beginning by itself."""
    async with on("nfs") as mount:
        directory, names = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        cookie = [entry.cookie async for entry in entries(mount, handle)][10]
        handle, found = (await mount.opendir(directory)).handle, []
        async for entry in entries(mount, handle, cookie):
            found.append(entry.name)
            await mount.rename(directory, entry.name, directory, b"new-" + entry.name, 0)
            assert len(found) <= len(names)
        assert found[: ENTRIES - 11] == names[11:]


async def test_what_stays_is_listed_though_much_else_comes_and_goes(autojump_clock, cluster, on):
    async with on("nfs", "nfs") as (first, second):
        directory, names = await new_directory(first, 3 * ENTRIES)
        handle = (await first.opendir(directory)).handle
        found = []
        async for entry in entries(first, handle):
            found.append(entry.name)
            if len(found) % 3 == 0:
                gone = names.pop(len(names) // 2)
                await second.unlink(directory, gone)
                for other in (b"one", b"other"):
                    await second.mkdir(directory, other + gone, 0o755, ME)
        assert len(found) == len(set(found)) <= 3 * ENTRIES
        assert [name for name in found if name in set(names)] == names


@pytest.mark.parametrize("mode", ["nfs", "strict", "afs"])
async def test_who_goes_to_and_fro_asks_no_more_than_who_reads_on(
    autojump_clock, cluster, on, mode
):
    async with on(mode) as mount:
        directory, names = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        cookies = {entry.cookie: entry.name async for entry in entries(mount, handle)}
        behind = dict(zip(cookies, names[1:], strict=False))
        questions(cluster)
        for cookie in random.Random(1).sample(list(behind), ENTRIES - 1):
            assert (await mount.readdir(handle, cookie))[0][0].name == behind[cookie]
        assert questions(cluster) == 0


async def test_where_a_name_was_that_is_gone_the_listing_goes_on(autojump_clock, cluster, on):
    async with on("nfs") as mount:
        directory, names = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        cookies = [entry.cookie async for entry in entries(mount, handle)]
        await mount.unlink(directory, names[5])
        await mount.readdir(handle, 0)
        questions(cluster)
        assert (await mount.readdir(handle, cookies[5]))[0][0].name == names[6]
        assert questions(cluster) == 0


@pytest.mark.parametrize("mode", ["strict", "nfs"])
async def test_the_next_page_is_fetched_while_one_is_read(autojump_clock, cluster, on, mode):
    """Under promises: then the page is as good when it is asked for as when it came."""
    async with on(mode) as mount:
        directory, names = await new_directory(mount)
    async with on(mode) as mount:
        handle = (await mount.opendir(directory)).handle
        first = await mount.readdir(handle, 0)
        await trio.sleep(1)
        questions(cluster)
        second = await mount.readdir(handle, first[-1][0].cookie)
        assert questions(cluster) == (0 if mode == "strict" else 1)
        assert [entry.name for entry, _ in first + second] == names[: 2 * PAGE_ENTRIES]


async def test_what_was_fetched_ahead_and_changed_is_fetched_again(autojump_clock, cluster, on):
    async with on("strict") as mount, on("strict") as other:
        directory, names = await new_directory(other)
        handle = (await mount.opendir(directory)).handle
        first = await mount.readdir(handle, 0)
        await trio.sleep(1)
        changed = (await other.lookup(directory, names[PAGE_ENTRIES])).attributes.inode
        await other.setattr(changed, NewAttributes(mode=0o600), None)
        second = await mount.readdir(handle, first[-1][0].cookie)
        assert second[0][1].attributes.mode == 0o600


async def test_a_name_that_was_evicted_is_not_taken_for_absent(autojump_clock, cluster, on):
    """A directory may have more names than fit the cache."""
    async with on("strict") as mount:
        directory, names = await new_directory(mount)
    async with on("strict") as mount:
        mount.vfs.names._capacity = ENTRIES // 2
        handle = (await mount.opendir(directory)).handle
        assert [entry.name async for entry in entries(mount, handle)] == names
        for name in names:
            assert (await mount.lookup(directory, name)).attributes.links
