"""What mounts and servers believe of files that are open, appended to, read and removed."""

import json
import os

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.fs.limits import MIB
from tidefs.tests.conftest import call
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

SENT_AT_ONCE = ["uncached", "nfs", "strict", "afs"]
"""The modes in which a mount does not append a moment later."""


@pytest.fixture(params=[*SENT_AT_ONCE, "coda"])
def mounts(standing, request):
    """A new directory on two mounts, which show each reading."""
    return standing.pair("--mode", request.param, "-o", "strictatime")


@pytest.fixture(scope="module")
def volume(standing):
    """The name of one with a quota: there df(1) shows what its files take, and nothing else."""
    call("volume", "create", standing.cluster.directory, "bounded", "--quota", "1GiB")
    return "bounded"


@pytest.fixture
def bounded(mounts, volume):
    """A new directory in it."""
    directory = mounts[0].parent / volume / mounts[0].name
    directory.mkdir()
    return directory


def free_bytes(path):
    space = os.statvfs(path)
    return space.f_bfree * space.f_frsize


def wait_free(path, expected):
    """Poll until df(1) shows that much free space."""
    wait_until(lambda: free_bytes(path) >= expected)


def write(path, content):
    """The servers know it when this returns."""
    with path.open("wb") as file:
        file.write(content)
        os.fsync(file.fileno())


def test_the_space_of_a_file_that_was_appended_to_is_given_back(bounded):
    before = free_bytes(bounded)
    write(bounded / "big", bytes(20 * MIB))
    with (bounded / "big").open("ab") as file:
        file.write(b"x")
    (bounded / "big").unlink()
    wait_free(bounded, before)


def test_space_is_seen_soon_after_a_file_is_removed(bounded):
    before = free_bytes(bounded)
    write(bounded / "big", bytes(20 * MIB))
    (bounded / "big").unlink()
    wait_free(bounded, before)


@pytest.mark.parametrize("mounts", SENT_AT_ONCE, indirect=True)
def test_a_log_that_another_mount_empties_begins_anew(mounts):
    """As logrotate(8) does with ``copytruncate``."""
    here, there = mounts
    line = b"a line\n"
    with (here / "log").open("ab", buffering=0) as log:
        for count in range(1, 4):
            for _ in range(10):
                log.write(line)
            os.truncate(there / "log", 0)
            for _ in range(count):
                log.write(line)
            os.fsync(log.fileno())
            assert (there / "log").read_bytes() == count * line


def test_each_reading_is_shown_where_that_is_asked_for(mounts):
    path = mounts[0] / "file"
    write(path, b"content")
    before = 0
    for _ in range(3):
        assert path.read_bytes() == b"content"
        after = path.stat().st_atime_ns
        assert after > before
        before = after


def questions(mount):
    """How often the metaservers were asked for something that a write may need."""
    told = json.loads(os.getxattr(mount, STATS_XATTR))["round_trips"]
    return sum(told.get(name, 0) for name in ("Claim", "GetLayout", "Commit"))


@pytest.mark.parametrize("mounts", ["strict"], indirect=True)
def test_writes_here_and_there_in_a_file_with_holes_ask_for_each_chunk_once(mounts):
    """As those of a download, or of a disk image."""
    path = mounts[0] / "image"
    path.touch()
    os.truncate(path, 200 * MIB)
    with path.open("r+b", buffering=0) as file:
        before = questions(path)
        for number in range(200):
            file.seek(number * 7919 % (60 * MIB // 4096) * 4096)
            file.write(b"x" * 4096)
        assert questions(path) - before < 20
        os.fsync(file.fileno())
    assert path.stat().st_blocks * 512 == 64 * MIB
