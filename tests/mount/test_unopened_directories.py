"""Directories that the kernel opens without a request: request counts, and coherent listings."""

import ctypes
import json
import os
import signal
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice

import pytest
from tidefs.client.modes import MODES
from tidefs.tests.mount.listings import LIBC, listed, make_files, read, stream
from tidefs.tests.mount.lock_processes import SHORT_LEASE

pytestmark = [
    pytest.mark.mount,
    pytest.mark.requires("system calls"),
]

OWNER = 4242
DIRECTORIES, FILES = 20, 2
ENTRIES = DIRECTORIES * (FILES + 1)


def requests(mount, work):
    """The kernel's requests during ``work``, by name."""

    def now():
        return Counter(json.loads(os.getxattr(mount, "user.tidefs.stats"))["operations"])

    before = now()
    work()
    return now() - before


def is_kept(directory):
    """Whether the kernel lists a directory without a request, after it has had time to cache it."""
    for _ in range(3):
        listed(directory)
    return not requests(directory.parent, lambda: listed(directory))["readdirplus"]


def shell(command, directory):
    subprocess.run(["sh", "-c", command], cwd=directory, check=True, stdout=subprocess.DEVNULL)


@pytest.fixture
def pair(standing):
    return standing.pair()


@pytest.fixture
def tree(pair):
    """A directory with ``tree``, which has the shape of Django's source, and another owner."""
    here, there = pair
    for number in range(DIRECTORIES):
        directory = there / "tree" / f"{number}"
        directory.mkdir(parents=True)
        for name in range(FILES):
            (directory / f"{name}").write_text("text")
    shell(f"chown -R {OWNER}:{OWNER} tree && sync .", there)
    return here


@pytest.fixture(params=list(MODES))
def in_mode(request, pair):
    """One directory on two mounts in mode `strict`, which serve it in a mode of its own."""
    (pair[0] / "in").mkdir()
    os.setxattr(pair[0] / "in", "user.tidefs.mode", request.param.encode())
    (pair[0] / "in" / "folder").mkdir()
    return [place / "in" / "folder" for place in pair]


def test_a_tree_is_read_again_with_few_requests(tree, wait_until):
    def read_all():
        return requests(tree, lambda: shell("find tree -type f | xargs cat", tree))

    wait_until(lambda: read_all().total() < 2.3 * ENTRIES)
    wait_until(lambda: requests(tree, (tree / "tree" / "0" / "0").stat)["getattr"])
    last = tree / "tree" / f"{DIRECTORIES - 1}"
    wait_until(lambda: requests(tree, lambda: listed(last))["readdirplus"])
    after_expiry = read_all()
    assert after_expiry["getattr"] < DIRECTORIES / 2, "listings bring the attributes"
    assert after_expiry.total() < 3.9 * ENTRIES


def test_a_tree_is_removed_with_few_requests(tree, wait_until):
    wait_until(lambda: not requests(tree, lambda: shell("find tree", tree))["readdirplus"])
    removing = requests(tree, lambda: shell("rm -r tree", tree))
    assert not removing["opendir"]
    assert removing.total() - removing["readdirplus"] < 4.5 * ENTRIES


def test_every_change_of_another_mount_is_listed(in_mode):
    """The mtime stays the same, so the kernel's own check of its listing does not help."""
    here, there = in_mode
    names = make_files(there, 5)
    for number in range(4):
        for _ in range(3):
            assert listed(here) == names
        if number % 2:
            with stream(here) as abandoned:
                read(abandoned)
        before = there.stat()
        (there / f"file-{number}").rename(there / f"new-{number}")
        os.utime(there, ns=(before.st_atime_ns, before.st_mtime_ns))
        names = names - {f"file-{number}"} | {f"new-{number}"}
    assert listed(here) == names


def test_an_open_directory_that_another_mount_removes_is_empty(in_mode):
    here, there = in_mode
    descriptor = os.open(here, os.O_RDONLY)
    there.rmdir()
    for _ in range(2):
        assert os.listdir(descriptor) == []
    if os.getxattr(here.parent, "user.tidefs.mode") != b"nfs":
        assert os.fstat(descriptor).st_nlink == 0
    os.close(descriptor)


@pytest.mark.parametrize("in_mode", ["strict", "nfs"], indirect=True)
def test_a_reader_does_not_continue_with_the_entries_of_an_earlier_reader(in_mode):
    here, there = in_mode
    names = make_files(there, 300)
    last = os.listdir(there)[-1]
    with stream(here) as early:
        seen = [read(early)]
        (there / last).rename(there / "new")
        assert listed(here) == names - {last} | {"new"}
        seen += iter(lambda: read(early), None)
    assert len(seen) == len(set(seen))
    assert names - {last} <= set(seen)


def test_a_listing_ends_although_it_grows_and_is_read_by_others(pair):
    here, _ = pair
    count = len(make_files(here, 400))
    with stream(here) as opened:
        seen = 0
        for name in islice(iter(lambda: read(opened), None), 2 * count):
            seen += 1
            (here / f"{name}+").touch()
            if seen % 50 == 0:
                assert len(listed(here)) == count + seen
        assert seen == count
        LIBC.rewinddir(opened)
        assert len(list(iter(lambda: read(opened), None))) == 2 * count


def next_names(opened):
    """The names from one small getdents64(2). readdir(3) would buffer the whole listing."""
    buffer = ctypes.create_string_buffer(4096)
    size = LIBC.getdents64(LIBC.dirfd(ctypes.c_void_p(opened)), buffer, len(buffer))
    assert size >= 0
    rest, names = buffer.raw[:size], []
    while rest:  # struct linux_dirent64: d_reclen at 16, d_name at 19
        names.append(rest[19:].partition(b"\0")[0].decode())
        rest = rest[ctypes.c_uint16.from_buffer_copy(rest, 16).value :]
    return names


def test_a_reader_misses_nothing_if_a_new_listing_fills_its_last_page(pair, wait_until):
    here, _ = pair
    count = (64 << 10) // 32 - 2  # with "." and "..", whole pages of entries of 32 bytes
    names = {f"{number}" for number in range(count + 1)}
    for name in names:
        (here / name).touch()
    wait_until(lambda: is_kept(here))
    last = os.listdir(here)[-1]
    with stream(here) as early:
        seen = next_names(early)
        (here / last).unlink()  # all offsets change
        for _ in range(4):
            listed(here)
        while more := next_names(early):
            seen += more
    assert set(seen) == names - {last} | {".", ".."}


def test_a_kept_listing_shows_the_new_parent_and_updates_the_atime(pair, wait_until):
    here, _ = pair
    moved = here / "other" / "folder"
    for name in ("folder", "other"):
        (here / name).mkdir()
    (here / "folder" / "file").touch()
    wait_until(lambda: is_kept(here / "folder"))
    (here / "folder").rename(moved)
    with stream(moved) as opened:
        _, parent = LIBC.readdir(opened), LIBC.readdir(opened)
        assert ctypes.c_uint64.from_address(parent).value == moved.parent.stat().st_ino
    wait_until(lambda: is_kept(moved))
    os.utime(moved, ns=(1, moved.stat().st_mtime_ns))
    listed(moved)
    assert moved.stat().st_atime_ns > 1


def test_with_strictatime_every_listing_updates_the_atime(standing):
    here, _ = standing.pair("-o", "strictatime")
    (here / "file").touch()
    times = {listed(here) and here.stat().st_atime_ns for _ in range(5)}
    assert len(times) == 5


def test_a_paused_client_shows_no_outdated_listing(make_cluster, wait_until):
    cluster = make_cluster(session_lease=SHORT_LEASE)
    paused, other = cluster.mount("paused"), cluster.mount("other")
    (other / "folder").mkdir()
    (other / "folder" / "old").touch()
    wait_until(lambda: is_kept(paused / "folder"))
    descriptor = os.open(paused / "folder", os.O_RDONLY)
    with ThreadPoolExecutor(1) as pool:
        pid = cluster.client_pid(paused)
        os.kill(pid, signal.SIGSTOP)
        try:
            (other / "folder" / "new").touch()  # returns when the paused session has expired
            listing = pool.submit(listed, descriptor)
            assert not wait([listing], timeout=0.2).done
        finally:
            os.kill(pid, signal.SIGCONT)
        assert listing.result() == {"old", "new"}
    os.close(descriptor)
