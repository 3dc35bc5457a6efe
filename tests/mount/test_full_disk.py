"""A full disk under a whole cluster: changes get ENOSPC, reads continue, and the cluster
recovers."""

import errno
import os
import subprocess

import pytest

pytestmark = pytest.mark.mount

MIB = 1 << 20


@pytest.fixture
def small_disk(stage):
    """A file system of 200 MiB, for a cluster to fill."""
    directory = stage / "disk"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", directory], check=True)
    yield directory
    subprocess.run(["umount", "-l", directory], check=True)


@pytest.mark.smoke
def test_a_full_disk_refuses_writes_and_recovers(small_disk, stage, tidefs_command, wait_until):
    point = stage / "mnt"
    point.mkdir()
    cluster = small_disk / "tide"
    tidefs_command("mount", cluster, point)
    (point / "kept").write_bytes(b"kept")
    with pytest.raises(OSError, match="No space left") as caught:
        fill(point / "big")
    assert caught.value.errno == errno.ENOSPC
    assert (point / "kept").read_bytes() == b"kept"
    assert (point / "big").stat().st_size <= 200 * MIB
    wait_until(lambda: is_told_to_be_full(tidefs_command("status", cluster, check=False)))

    (point / "big").unlink()
    content = os.urandom(20 * MIB)
    write_when_there_is_space(point / "again", content)
    assert (point / "again").read_bytes() == content
    tidefs_command("umount", point)
    tidefs_command("mount", cluster, point)
    assert (point / "again").read_bytes() == content
    assert (point / "kept").read_bytes() == b"kept"
    tidefs_command("umount", point)


def is_told_to_be_full(said):
    """Return whether `status` reports a full disk; the leader learns of it at the next
    heartbeat."""
    return said.returncode == 1 and "nearly full" in said.stdout


def fill(path):
    with open(path, "wb", 0) as handle:
        for _ in range(300):
            handle.write(os.urandom(MIB))


def write_when_there_is_space(path, content):
    """Retry until the space of deleted data is reclaimed. The test's timeout limits the wait."""
    space = False
    while not space:
        try:
            path.write_bytes(content)
            space = True
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
