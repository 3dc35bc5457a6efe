"""Listings of directories that change concurrently, and listings read out of order."""

import os
import random

import pytest
import trio
from tidefs.client.modes import MODES
from tidefs.client.vfs import directory_pages
from tidefs.client.vfs.interface import Caller, NewAttributes

ME = Caller(1000, 1000, 1, 0o022)
PAGE_ENTRIES = 20
ENTRIES = 50


@pytest.fixture(autouse=True)
def _short_pages(monkeypatch):
    monkeypatch.setattr(directory_pages, "READDIR_ENTRIES_MAX", PAGE_ENTRIES)


async def new_directory(mount, entries=ENTRIES):
    """A directory, and the names in it."""
    directory = (await mount.mkdir(1, b"folder", 0o755, ME)).attributes.inode
    names = [b"%d" % at for at in range(entries)]
    for name in names:
        _, opened = await mount.create(directory, name, 0o644, os.O_RDWR | os.O_EXCL, ME)
        await mount.release(opened.handle)
    return directory, names


async def entries(mount, handle, cookie=0):
    """Yield the entries after a cookie, as readdir(3) does."""
    while page := await mount.readdir(handle, cookie):
        for entry, _ in page[:7]:  # the kernel takes what fits
            yield entry
            cookie = entry.cookie


def questions(cluster):
    """Return the number of requests since the previous call."""
    count = len(cluster.calls)
    cluster.calls.clear()
    return count


@pytest.mark.parametrize("write_back", [False, True])
@pytest.mark.parametrize("mode", MODES)
async def test_a_listing_ends_even_if_every_entry_is_renamed(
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


async def test_a_listing_resumed_on_another_handle_ends(autojump_clock, cluster, on):
    """This happens after seekdir(3), or when the kernel served the start from its cache."""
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


async def test_unchanged_entries_are_listed_despite_many_concurrent_changes(
    autojump_clock, cluster, on
):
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
async def test_seeking_in_a_listing_sends_no_extra_requests(autojump_clock, cluster, on, mode):
    async with on(mode) as mount:
        directory, names = await new_directory(mount)
        handle = (await mount.opendir(directory)).handle
        cookies = {entry.cookie: entry.name async for entry in entries(mount, handle)}
        behind = dict(zip(cookies, names[1:], strict=False))
        questions(cluster)
        for cookie in random.Random(1).sample(list(behind), ENTRIES - 1):
            assert (await mount.readdir(handle, cookie))[0][0].name == behind[cookie]
        assert questions(cluster) == 0


async def test_a_listing_resumes_at_the_cookie_of_a_removed_entry(autojump_clock, cluster, on):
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
    """Only with leases, which keep the prefetched page valid until it is used."""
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


async def test_a_prefetched_page_is_fetched_again_after_a_change(autojump_clock, cluster, on):
    async with on("strict") as mount, on("strict") as other:
        directory, names = await new_directory(other)
        handle = (await mount.opendir(directory)).handle
        first = await mount.readdir(handle, 0)
        await trio.sleep(1)
        changed = (await other.lookup(directory, names[PAGE_ENTRIES])).attributes.inode
        await other.setattr(changed, NewAttributes(mode=0o600), None)
        second = await mount.readdir(handle, first[-1][0].cookie)
        assert second[0][1].attributes.mode == 0o600


async def test_an_evicted_name_is_not_mistaken_for_absent(autojump_clock, cluster, on):
    """A directory may have more names than fit the cache."""
    async with on("strict") as mount:
        directory, names = await new_directory(mount)
    async with on("strict") as mount:
        mount.vfs.names._capacity = ENTRIES // 2
        handle = (await mount.opendir(directory)).handle
        assert [entry.name async for entry in entries(mount, handle)] == names
        for name in names:
            assert (await mount.lookup(directory, name)).attributes.links
