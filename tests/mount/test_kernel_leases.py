"""In mode `strict`, the kernels of two mounts answer from their caches, never with stale data."""

import json
import os
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.fs.limits import KERNEL_UNCACHED_LOOKUPS_MIN
from tidefs.tests.mount.kernel_cache_suite import (
    in_threads,
    mounts,
    test_appends_by_several_mounts_are_read_at_once,
    test_attribute_reads_are_linearizable,
    test_changes_by_another_mount_are_seen_at_once,
    test_remote_writes_to_a_new_file_are_read_at_once,
    test_stale_data_is_not_read,
    test_stale_listings_are_not_shown,
)

__all__ = [
    "mounts",
    "test_appends_by_several_mounts_are_read_at_once",
    "test_attribute_reads_are_linearizable",
    "test_changes_by_another_mount_are_seen_at_once",
    "test_remote_writes_to_a_new_file_are_read_at_once",
    "test_stale_data_is_not_read",
    "test_stale_listings_are_not_shown",
]

pytestmark = pytest.mark.mount


def asked(mount: Path) -> int:
    """Return the number of lookup and getattr requests that the kernel has sent to this mount."""
    operations = json.loads(os.getxattr(mount, STATS_XATTR))["operations"]
    return sum(operations.get(name, 0) for name in ("lookup", "getattr"))


BELIEVED_S = 1
"""The kernel's cache stays valid for longer than this, even if a lease renewal was late."""


def test_cached_entries_need_no_requests(mounts):
    one = mounts[0]
    (one / "folder").mkdir()
    (one / "folder" / "file").write_bytes(b"1")
    for mount in mounts:
        path = mount / "folder" / "file"
        # The fixture has changed the root directory, in which the other mount may have had cached
        # names. That mount then lets the kernel cache them again only after some lookups.
        for _ in range(KERNEL_UNCACHED_LOOKUPS_MIN + 2):
            path.stat()
        before = asked(mount)
        for _ in range(100):
            path.stat()
        assert asked(mount) - before < 20


def test_a_path_is_cached_again_after_another_mount_has_used_it(mounts):
    """Caching resumes only after several requests, in case the other mount continues."""
    one, other = mounts
    (one / "a" / "b").mkdir(parents=True)
    (one / "a" / "b" / "file").touch()
    assert list((other / "a").iterdir()) == [other / "a" / "b"]
    (other / "a" / "c").touch()
    before = asked(one)
    for _ in range(1_000):
        (one / "a" / "b" / "file").stat()
    assert asked(one) - before < 200


def test_a_concurrently_changed_listing_needs_no_request_per_entry(mounts):
    one, other = mounts
    other.stat()  # its first use can recall the parent, at the cost that the previous test limits
    for number in range(1_000):
        (one / f"file-{number}").touch()
    for number in range(5):
        (other / f"more-{number}").touch()
        before, began_s = asked(one), time.monotonic()
        with os.scandir(one) as entries:
            assert len([entry.stat() for entry in entries]) == 1_001 + number
        passed_s = time.monotonic() - began_s
        assert asked(one) - before < 20 or passed_s > BELIEVED_S


def set_by_path(path: Path, _: int) -> None:
    os.setxattr(path, "user.color", b"red")


def set_by_descriptor(_: Path, descriptor: int) -> None:
    os.setxattr(descriptor, "user.color", b"red")


def touch_as_another(_: Path, descriptor: int) -> None:
    os.seteuid(65534)
    try:
        os.utime(descriptor)
    finally:
        os.seteuid(0)


@pytest.mark.parametrize(
    "change",
    [
        set_by_path,
        set_by_descriptor,
        pytest.param(touch_as_another, marks=pytest.mark.requires("users")),
    ],
)
def test_a_directory_is_changed_while_its_dentries_are_expired(mounts, change):
    """The kernel holds the directory lock while it queries whether the change is permitted."""
    here, there = (mount / "folder" for mount in mounts)
    here.mkdir()
    here.chmod(0o777)
    descriptor = os.open(here, os.O_RDONLY)
    for number in range(20):
        (here / f"{number}").touch()
        (here / f"{number}").stat()
        (there / f"{number}").unlink()
        change(here, descriptor)
        assert not (here / f"{number}").exists()
    os.close(descriptor)


def test_operations_in_a_remotely_removed_directory_fail_with_enoent(mounts):
    """The error is ENOENT, as on a local disk. ESTALE would make Linux repeat the lookup."""
    one, two = mounts
    acts = [
        lambda directory: os.stat("name", dir_fd=directory),
        lambda directory: os.open("name", os.O_CREAT | os.O_WRONLY, dir_fd=directory),
        lambda directory: os.mkdir("name", dir_fd=directory),
        lambda directory: os.symlink("target", "name", dir_fd=directory),
        lambda directory: os.unlink("name", dir_fd=directory),
        lambda directory: os.rename("name", "new", src_dir_fd=directory, dst_dir_fd=directory),
    ]
    for act in acts:
        (one / "folder").mkdir()
        directory = os.open(one / "folder", os.O_PATH)
        (two / "folder").rmdir()
        assert os.stat(directory).st_nlink == 0
        with pytest.raises(FileNotFoundError):
            act(directory)
        os.close(directory)


@pytest.mark.requires("mounts")
def test_a_nested_mount_survives_invalidations(mounts):
    one, two = mounts
    (one / "folder" / "point").mkdir(parents=True)
    inner = two / "folder" / "point"
    inner.stat()
    subprocess.run(["mount", "-t", "tmpfs", "inner", inner], check=True)
    try:
        for name in ("a", "b"):
            (one / name).touch()
            (one / "folder" / name).touch()
            (two / "folder" / name).unlink()
            assert os.path.ismount(inner)
    finally:
        subprocess.run(["umount", inner], check=True)


DELIVERIES = 40


def test_concurrent_deliveries_to_one_directory(mounts):
    """As in mail delivery, each thread creates a file, checks it, renames it and removes it."""
    (mounts[0] / "spool").mkdir()

    def deliver(spool, who):
        for number in range(DELIVERIES):
            (spool / f"draft{who}").touch(exist_ok=False)
            (spool / f"draft{who}").stat()
            (spool / f"draft{who}").rename(spool / f"new{who}.{number}")
            assert f"new{who}.{number}" in os.listdir(spool)
            (spool / f"new{who}.{number}").unlink()
            assert not (spool / f"new{who}.{number}").exists()

    assert not in_threads(partial(deliver, mounts[who % 2] / "spool", who) for who in range(5))
    assert os.listdir(mounts[0] / "spool") == []


@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_second_pass_over_a_tree_needs_no_server_requests(make_cluster, mode):
    cluster = make_cluster()
    maker, point = cluster.mount("maker"), cluster.mount("mnt", "--mode", mode, "-o", "noatime")
    for directory in (maker / "tree" / f"{number}" / "below" for number in range(5)):
        directory.mkdir(parents=True)
        for number in range(10):
            (directory / f"file{number}").write_bytes(os.urandom(9_000 * (number % 3)))
        (directory / "link").symlink_to("file1")

    def round_trips_after_a_pass():
        tree = point / "tree"
        subprocess.run(["find", tree, "-ls"], stdout=subprocess.DEVNULL, check=True)
        subprocess.run(["tar", "-cf-", tree], stdout=subprocess.DEVNULL, check=True)
        return json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]

    first = round_trips_after_a_pass()
    assert round_trips_after_a_pass() == first
