"""The view that mounts and servers have of files that are open, appended to, read and removed."""

import json
import os

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.fs.limits import MIB
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

SENT_AT_ONCE = ["uncached", "nfs", "strict", "afs"]
"""The modes in which a mount does not defer appends."""


@pytest.fixture(params=[*SENT_AT_ONCE, "coda"])
def mounts(standing, request):
    """A new directory on two mounts that update the atime at every read."""
    return standing.pair("--mode", request.param, "-o", "strictatime")


@pytest.fixture(scope="module")
def volume(standing):
    """The name of a volume with a quota, in which df(1) counts only the volume's own files."""
    call("volume", "create", standing.cluster.directory, "bounded", "--quota", "1GiB")
    return "bounded"


@pytest.fixture
def bounded(mounts, volume):
    """A new directory in the volume with a quota."""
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
    """Write and sync a file, so that the servers have it on return."""
    with path.open("wb") as file:
        file.write(content)
        os.fsync(file.fileno())


def test_the_space_of_a_removed_append_file_is_released(bounded):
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
def test_appends_restart_at_zero_after_a_remote_truncation(mounts):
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


def test_strictatime_updates_the_atime_at_every_read(mounts):
    path = mounts[0] / "file"
    write(path, b"content")
    before = 0
    for _ in range(3):
        assert path.read_bytes() == b"content"
        after = path.stat().st_atime_ns
        assert after > before
        before = after


def questions(mount):
    """Return the number of write-related requests sent to the metaservers so far."""
    told = json.loads(os.getxattr(mount, STATS_XATTR))["round_trips"]
    return sum(told.get(name, 0) for name in ("Claim", "GetLayout", "Commit"))


@pytest.mark.parametrize("mounts", ["strict"], indirect=True)
def test_scattered_writes_to_a_sparse_file_request_each_chunk_once(mounts):
    """This is the write pattern of a download or of a disk image."""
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
