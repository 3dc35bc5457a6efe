"""A full disk under a whole cluster: changes get ENOSPC, reads continue, and the cluster
recovers."""

import contextlib
import errno
import itertools
import json
import os
import shutil
import signal
import subprocess

import pytest
import tidefs
from tidefs.fs.limits import WRITE_BACK_FREE_MIN_BYTES
from tidefs.tests.live_cluster import clients
from tidefs.tests.mount.small_disk import small_disk

__all__ = ["small_disk"]

pytestmark = pytest.mark.mount

MIB = 1 << 20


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


@pytest.mark.full
@pytest.mark.parametrize("is_killed", [False, True])
def test_data_that_waits_for_space_is_in_the_record(
    small_disk, stage, tidefs_command, wait_until, is_killed
):
    def record():
        caches = json.loads(tidefs_command("salvage", point, "--json").stdout)["caches"]
        return [(one["outcome"], one["path"]) for cache in caches for one in cache["record"]]

    def overtake_a_write():
        """Fill the disk in the second for which the mount buffers the data."""
        resize(small_disk, 2 * WRITE_BACK_FREE_MIN_BYTES)
        (point / "data").unlink(missing_ok=True)
        write_when_there_is_space(point / "data", content)
        resize(small_disk, shutil.disk_usage(small_disk).used + len(content) // 2)
        subprocess.run(["sync", point], check=True)
        return record()

    point, content = stage / "mnt", os.urandom(200_000)
    point.mkdir()
    resize(small_disk, 2 * WRITE_BACK_FREE_MIN_BYTES)
    tidefs_command("mount", small_disk / "tide", point)
    assert wait_until(overtake_a_write) == [("waiting", f"{point}/data")]
    assert tidefs_command("salvage", "--discard", "--yes", point, check=False).returncode
    if is_killed:
        os.kill(*clients(stage), signal.SIGKILL)
        wait_until(lambda: record() == [("lost", f"{point}/data")])
        tidefs_command("salvage", point, stage / "rescued")
        assert (stage / "rescued/files/data").read_bytes() == content
    resize(small_disk, 2 * WRITE_BACK_FREE_MIN_BYTES)
    if not is_killed:
        wait_until(lambda: not record())
        assert (point / "data").read_bytes() == content
    tidefs_command("umount", point)


def resize(disk, size_bytes):
    subprocess.run(["mount", "-o", f"remount,size={size_bytes}", disk], check=True)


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


@pytest.mark.full
@pytest.mark.parametrize("restart", ["none", "reboot"])
def test_a_disk_that_another_program_keeps_full_is_no_outage(
    small_disk, stage, tidefs_command, wait_until, monkeypatch, restart
):
    def take_the_rest():
        with (small_disk / "other").open("ab", 0) as file, pytest.raises(OSError, match="No space"):
            file.writelines(itertools.repeat(bytes(MIB)))

    point, cluster, content = stage / "mnt", small_disk / "tide", os.urandom(30 * MIB)
    point.mkdir()
    for variable in ("HOME", "XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(variable, str(small_disk))
    tidefs_command("mount", cluster, point)
    (point / "big").write_bytes(content)
    subprocess.run(["sync", point / "big"], check=True)
    take_the_rest()
    with contextlib.suppress(OSError):
        (point / "buffered").write_bytes(b"x")
    if restart == "reboot":
        tidefs_command("umount", point)
        for path in ("meta-1/data/working/opened", "chunk-1/data/boot"):
            (cluster / path).unlink()
        take_the_rest()
        tidefs_command("mount", cluster, point)
    take_the_rest()
    with tidefs.connect(cluster) as fs:
        assert fs.read_bytes("big") == content
    assert "big" in os.listdir(point)
    take_the_rest()
    (point / "big").unlink()
    wait_until(lambda: shutil.disk_usage(small_disk).free > 20 * MIB)
    write_when_there_is_space(point / "again", b"again")
    tidefs_command("umount", point)
