"""Directories with their own consistency mode, on real mounts of real clusters."""

import errno
import json
import os
import shutil
import subprocess
import sys
import time

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.fs import linux
from tidefs.tests.live_cluster import call
from tidefs.tests.mount.drivers import errno_of

pytestmark = pytest.mark.mount

MODE = "user.tidefs.mode"
NFS_BELIEVES_S = 3
"""The minimum time to live of cached attributes on an `nfs` mount."""


def give(path, mode):
    os.setxattr(path, MODE, mode.encode())


def mode_of(path):
    return os.getxattr(path, MODE).decode()


@pytest.fixture
def own():
    """The initial mode of the mounts."""
    return "strict"


@pytest.fixture
def other(own):
    """A different mode, to be set on directories."""
    return "nfs" if own == "strict" else "strict"


@pytest.fixture(scope="module")
def volumes(standing):
    """Volumes that are named after their modes."""
    for mode in ("strict", "nfs"):
        call("volume", "create", standing.cluster.directory, mode, "--mode", mode)


@pytest.fixture
def mounts(standing, volumes, own):
    """A new directory on two mounts that were mounted without an explicit mode."""
    return standing.pair("--volume", own)


@pytest.mark.parametrize("own", ["strict", "nfs"])
def test_the_mode_of_a_directory_applies_to_its_subtree(mounts, own, other):
    one = mounts[0]
    (one / "a" / "b" / "c").mkdir(parents=True)
    (one / "a" / "b" / "file").write_text("content")
    (one / "beside").mkdir()
    give(one / "a", other)
    assert mode_of(one / "a") == mode_of(one / "a" / "b" / "file") == other
    assert mode_of(one) == mode_of(one / "beside") == own
    for mode in ("uncached", "afs", own, "uncached"):
        give(one / "a" / "b", mode)
        assert mode_of(one / "a") == other
        assert mode_of(one / "a" / "b" / "c") == mode_of(one / "a" / "b" / "file") == mode
        (one / "a" / "b" / "file").write_text(mode)
        assert (one / "a" / "b" / "file").read_text() == mode
    os.removexattr(one / "a" / "b", MODE)
    assert mode_of(one / "a" / "b" / "c") == other
    os.removexattr(one / "a", MODE)
    assert mode_of(one / "a" / "b" / "file") == own
    assert (one / "a" / "b" / "file").read_text() == "uncached"


def test_changes_are_seen_at_once_in_strict_and_late_in_nfs_directories(mounts):
    one, two = mounts
    for mode in ("strict", "nfs"):
        (one / mode).mkdir()
        (one / mode / "file").write_bytes(b"1")
        give(one / mode, mode)
        assert {mode_of(mount / mode / "file") for mount in mounts} == {mode}
    for turn in range(2, 30):
        here, there = mounts if turn % 2 else reversed(mounts)
        with open(here / "strict" / "file", "ab", 0) as handle:
            handle.write(b"1")
            assert (there / "strict" / "file").stat().st_size == turn
            assert (there / "strict" / "file").read_bytes() == b"1" * turn
        (here / "strict" / f"new-{turn}").touch()
        assert f"new-{turn}" in os.listdir(there / "strict")
        assert (there / "strict" / f"new-{turn}").exists()
    began_s = time.monotonic()
    assert (two / "nfs" / "file").read_bytes() == b"1", (
        "an open asks, and what it learns is believed"
    )
    assert (two / "nfs" / "file").stat().st_size == 1
    (one / "nfs" / "file").write_bytes(b"longer")
    seen = (two / "nfs" / "file").stat().st_size
    assert seen == 1 or time.monotonic() - began_s >= NFS_BELIEVES_S
    assert (two / "nfs" / "file").read_bytes() == b"longer", "the next open"


@pytest.mark.parametrize(("outer", "inner"), [("strict", "nfs"), ("nfs", "strict")])
def test_the_kernel_answers_from_its_cache_in_nested_modes(make_cluster, outer, inner):
    """Caching works as on a mount with one mode, including the entry at the mode boundary."""
    cluster = make_cluster()
    one = cluster.mount("one") / "outer"
    (one / "folder").mkdir(parents=True)
    (one / "folder" / "file").touch()
    give(one, outer)
    give(one / "folder", inner)
    cluster.umount(one.parent)
    cluster.mount("one")

    def asked():
        operations = json.loads(os.getxattr(one, STATS_XATTR))["operations"]
        return operations.get("lookup", 0) + operations.get("getattr", 0)

    for _ in range(2):
        (one / "folder" / "file").stat()
    before = asked()
    for _ in range(100):
        (one / "folder" / "file").stat()
    assert asked() - before < 20


def test_an_open_file_keeps_its_mode(mounts, own, other):
    one = mounts[0]
    (one / "folder").mkdir()
    with open(one / "folder" / "file", "w+b", 0) as before:
        before.write(b"before")
        give(one / "folder", other)
        assert mode_of(before.fileno()) == own
        before.write(b" and after")
        os.fsync(before.fileno())
        with open(one / "folder" / "file", "rb", 0) as after:
            assert mode_of(after.fileno()) == other
            assert after.read() == b"before and after"
            assert os.fstat(before.fileno()).st_ino == os.fstat(after.fileno()).st_ino
    assert (one / "folder" / "file").read_bytes() == b"before and after"


@pytest.mark.parametrize("own", ["strict", "nfs"])
def test_a_mode_boundary_behaves_like_a_file_system_boundary(mounts, other):
    one = mounts[0]
    inside, outside = one / "inside", one / "outside"
    for directory in (inside, outside):
        directory.mkdir()
        (directory / "file").write_bytes(directory.name.encode() * 1000)
    give(inside, other)
    for source, target in ((inside, outside), (outside, inside)):
        assert errno_of(os.rename, source / "file", target / "moved") == errno.EXDEV
        assert errno_of(os.link, source / "file", target / "linked") == errno.EXDEV
        subprocess.run(["mv", source / "file", target / "moved"], check=True)
        assert (target / "moved").read_bytes() == source.name.encode() * 1000
        shutil.copy(target / "moved", source / "copied")
        with open(target / "moved", "rb") as old, open(source / "range", "wb") as new:
            assert linux.copy_file_range(old.fileno(), new.fileno(), 1 << 20) > 0
        assert (source / "range").read_bytes() == source.name.encode() * 1000
    (inside / "moved").rename(inside / "again")
    os.link(inside / "again", inside / "linked")
    assert (inside / "linked").stat().st_nlink == 2
    inside.rename(one / "renamed")
    assert mode_of(one / "renamed" / "again") == other
    shutil.rmtree(one / "renamed")
    shutil.rmtree(outside)
    assert os.listdir(one) == os.listdir(mounts[1]) == []


def test_an_explicit_mount_mode_overrides_directory_modes(make_cluster):
    cluster = make_cluster()
    one = cluster.mount("one")
    (one / "folder").mkdir()
    give(one / "folder", "strict")
    for words in (["--mode", "uncached"], ["-o", "mode=uncached"]):
        two = cluster.mount("two", *words)
        assert mode_of(two / "folder") == "uncached"
        give(two / "folder", "afs")
        assert mode_of(two / "folder") == "uncached"
        cluster.umount(two)
    assert mode_of(cluster.mount("two") / "folder") == "afs"


def test_strict_directories_see_a_nested_mode_change_at_once(mounts):
    one, two = mounts
    (one / "outer" / "inner").mkdir(parents=True)
    (one / "outer" / "inner" / "file").touch()
    give(one / "outer", "strict")
    for mode in ("nfs", "uncached", "afs"):
        for mount in mounts:
            assert (mount / "outer" / "inner" / "file").exists()
        give(one / "outer" / "inner", mode)
        assert mode_of(two / "outer" / "inner" / "file") == mode
        os.removexattr(two / "outer" / "inner", MODE)
        assert mode_of(one / "outer" / "inner" / "file") == "strict"


def test_data_of_all_modes_is_written_back_at_unmount(make_cluster):
    cluster = make_cluster()
    one = cluster.mount("one")
    modes = ("nfs", "uncached", "afs", "strict")  # the last mode has sent nothing yet
    for mode in modes:
        (one / mode).mkdir()
        give(one / mode, mode)
        for number in range(20):
            (one / mode / f"{number}").write_bytes(mode.encode() * number * 100)
    subprocess.run(["umount", "-i", one], check=True)
    two = cluster.mount("two")
    for mode in modes:
        for number in range(20):
            assert (two / mode / f"{number}").read_bytes() == mode.encode() * number * 100


@pytest.mark.requires("users")
def test_wrong_values_and_wrong_users(mounts, own, other):
    one = mounts[0]
    (one / "folder").mkdir()
    (one / "folder").chmod(0o777)
    (one / "file").touch()
    assert errno_of(give, one / "folder", "sloppy") == errno.EINVAL
    assert errno_of(give, one / "file", "afs") == errno.ENOTDIR
    assert errno_of(os.removexattr, one / "folder", MODE) == errno.ENODATA
    script = f"import os; os.setuid(12345); os.setxattr('.', {MODE!r}, b{other!r})"
    tried = subprocess.run(
        [sys.executable, "-c", script],
        cwd=one / "folder",
        env={**os.environ, "LC_ALL": "C"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Operation not permitted" in tried.stderr
    assert mode_of(one / "folder") == own


def test_a_volume_has_its_mode_also_within_the_tree(make_cluster, tidefs_command):
    cluster = make_cluster()
    tidefs_command("volume", "create", cluster.directory, "work", "--mode", "nfs")
    tree = cluster.mount("tree")
    assert (mode_of(tree), mode_of(tree / "work")) == ("strict", "nfs")
    give(tree / "work", "uncached")
    alone = cluster.mount("alone", "--volume", "work")
    assert mode_of(alone) == "uncached"
    (alone / "folder").mkdir()
    give(alone / "folder", "nfs")
    (alone / "folder" / "file").write_text("text")
    assert (alone / "folder" / "file").read_text() == "text"
    assert mode_of(alone / "folder" / "file") == mode_of(tree / "work" / "folder" / "file") == "nfs"
