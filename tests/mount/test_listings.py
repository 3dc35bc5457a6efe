"""Directory listings that the kernel caches, with each driver: a listing is never too stale."""

import json
import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.client.vfs.interface import Caller, Known, OpenedDirectory
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import DirectoryEntry
from tidefs.tests.mount.drivers import mounted, needs
from tidefs.tests.mount.listings import ENTRIES, LIBC, listed, make_files, read, stream
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

pytestmark = pytest.mark.mount

HOUR_MS = 3_600_000


@pytest.fixture
def pair(standing, driver_name):
    """One directory on two mounts that cache."""
    places = standing.pair("-o", f"driver={driver_name}")
    (places[0] / "folder").mkdir()
    return [place / "folder" for place in places]


def have_the_kernel_keep_it(directory):
    for _ in range(3):
        listed(directory)


def test_remote_changes_are_seen_at_the_next_opendir(pair):
    here, there = pair
    names = make_files(there)
    for at in range(3):
        have_the_kernel_keep_it(here)
        assert listed(here) == names
        (there / f"more-{at}").touch()
        names.add(f"more-{at}")
        assert listed(here) == names
        (there / f"file-{at}").unlink()
        names.remove(f"file-{at}")
        assert listed(here) == names
        (there / f"file-{at + 10}").rename(there / f"other-{at}")
        names.remove(f"file-{at + 10}")
        names.add(f"other-{at}")
        assert listed(here) == names


def test_local_changes_are_seen_at_rewinddir(pair):
    here, _ = pair
    names = make_files(here)
    have_the_kernel_keep_it(here)
    directory = os.open(here, os.O_RDONLY)
    for at in range(3):
        assert listed(directory) == names  # os.listdir() rewinds a descriptor
        (here / f"more-{at}").touch()
        names.add(f"more-{at}")
        assert listed(directory) == names
        (here / f"file-{at}").unlink()
        names.remove(f"file-{at}")
        assert listed(directory) == names
    os.close(directory)


def by_a_name_that_is_not_there(here, there, at):
    """Learn of a change through a negative lookup, as git does.

    After seeing one remote change, the mount checks for more before it reports a missing name.
    """
    (there.parent / "sibling" / f"{at}").touch()
    listed(here.parent / "sibling")
    assert not (here / f"nothing-{at}").exists()


def by_an_error(here, there, at):
    with pytest.raises(FileExistsError):
        (here / f"more-{at}").mkdir()


@pytest.mark.parametrize("learn", [by_a_name_that_is_not_there, by_an_error])
def test_known_remote_changes_are_seen_at_rewinddir(pair, learn):
    here, there = pair
    names = make_files(there)
    (there.parent / "sibling").mkdir()
    listed(here.parent / "sibling")
    have_the_kernel_keep_it(here)
    directory = os.open(here, os.O_RDONLY)
    for at in range(3):
        assert listed(directory) == names
        (there / f"more-{at}").touch()
        names.add(f"more-{at}")
        learn(here, there, at)
        assert listed(directory) == names
    os.close(directory)


def test_removing_the_entries_of_a_cached_listing(pair):
    here, _ = pair
    make_files(here)
    have_the_kernel_keep_it(here)
    with os.scandir(here) as entries:
        for entry in entries:
            os.unlink(entry.path)
    assert listed(here) == set()
    here.rmdir()


@pytest.mark.parametrize("keeps", [False, True])
def test_a_listing_that_another_mount_changes(pair, keeps):
    """The entries read during the change are not cached as the listing of any version."""
    here, there = pair
    names = make_files(there)
    if keeps:
        have_the_kernel_keep_it(here)
    seen = []
    with os.scandir(here) as entries:
        for entry in entries:
            seen.append(entry.name)
            at = len(seen)
            if at % 250 == 0:
                # Remove a listed entry and an entry not yet listed, and create a new entry.
                for name in (seen[at - 10], min(names - set(seen))):
                    (there / name).unlink()
                    names.remove(name)
                (there / f"new-{at}").touch()
                names.add(f"new-{at}")
                listed(there)
    assert len(seen) == len(set(seen)), "none twice"
    assert {name for name in names if name.startswith("file")} <= set(seen)
    for _ in range(3):
        assert listed(here) == names


def test_a_listing_ends_although_its_entries_are_renamed(pair):
    here, _ = pair
    names = make_files(here)
    with stream(here) as opened:
        for _ in range(2):
            seen = []
            while (name := read(opened)) is not None and len(seen) <= len(names):
                seen.append(name)
                if len(seen) > 1_000:  # entries renamed earlier would be listed again
                    (here / name).rename(here / "away")
                    (here / "away").rename(here / name)
            assert sorted(seen) == sorted(names)
            LIBC.rewinddir(opened)


def test_seekdir_does_not_fetch_known_pages_again(pair):
    here, _ = pair
    names = make_files(here)
    with stream(here) as opened:
        places, seen = [LIBC.telldir(opened)], []
        while (name := read(opened)) is not None:
            seen.append(name)
            places.append(LIBC.telldir(opened))
        assert set(seen) == names
        before = pages_asked_for(here)
        for at in random.Random(1).sample(range(len(seen)), 400):
            LIBC.seekdir(opened, places[at])
            assert read(opened) == seen[at]
        assert pages_asked_for(here) == before


def pages_asked_for(directory):
    """Return the number of ReadDirectory requests sent to the servers so far."""
    told = json.loads(os.getxattr(directory, "user.tidefs.stats"))
    return told["round_trips"].get("ReadDirectory", 0)


class Keeper(MemoryFileSystem):
    """Allows or forbids the kernel to retain listings, and counts the readdir requests."""

    keeps = False
    read = 0

    def opendir(self, inode: int) -> OpenedDirectory:
        return super().opendir(inode)._replace(keep_listing=self.keeps, cache_listing=True)

    def readdir(self, *arguments: int) -> Iterator[tuple[DirectoryEntry, Known]]:
        self.read += 1
        return super().readdir(*arguments)


@needs("listings")
async def test_the_kernel_rereads_a_listing_that_it_may_not_retain(
    tmp_path: Path, driver_name: DriverName
) -> None:
    file_system = Keeper(trust_ms=HOUR_MS)
    for at in range(ENTRIES):
        file_system.mknod(1, b"%d" % at, Kind.FILE, 0o644, 0, Caller(0, 0, 0, 0))
    async with mounted(tmp_path / "mnt", file_system, driver_name) as mount:
        whole = await mount.run(listed)
        for keeps in (True, False, True):
            file_system.keeps, file_system.read = keeps, 0
            assert await mount.run(listed) == whole
            assert bool(file_system.read) is not keeps
        await mount.run(lambda path: (path / "7").unlink())
        assert "7" not in await mount.run(listed), "it knows what it did itself"
