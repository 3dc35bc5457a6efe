"""Acknowledged writes are stored, or their loss is reported to a program."""

import fcntl
import json
import os
import threading

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.tests.conftest import LiveCluster
from tidefs.tests.mount.drivers import needs_fuse
from tidefs.tests.released.source import FIRST_RELEASE, unpack

pytestmark = [pytest.mark.mount, needs_fuse]


@pytest.fixture
def short_days(stage):
    """Release 0.1, whose metaservers discard the log of a live client after a day without use.

    The day is shortened to a millisecond.
    """
    directory = unpack(FIRST_RELEASE, stage / "first-release")
    limits = directory / "tidefs/fs/limits.py"
    text = limits.read_text()
    assert "MODLOG_KEPT_MS = 24 * 3_600_000" in text
    limits.write_text(text.replace("MODLOG_KEPT_MS = 24 * 3_600_000", "MODLOG_KEPT_MS = 1"))
    return directory


def test_a_mount_that_changed_nothing_for_a_day_loses_nothing(stage, short_days):
    servers = LiveCluster(stage / "cluster", short_days)
    servers.up()
    here = LiveCluster(servers.directory)
    mount = here.mount()
    (mount / "folder").mkdir()
    for number in range(20):  # the mount acquires the directory's write lease
        (mount / "folder" / f"before{number}").write_bytes(b"before")
    kept = (mount / "folder" / "before0").open("r+b")
    os.fsync(kept.fileno())
    here.call("volume", "list", here.directory)  # another client connects and disconnects
    kept.write(b"after!")
    kept.flush()
    for number in range(200):
        size = 40_000 if number % 10 == 5 else 100
        (mount / "folder" / f"file{number}").write_bytes(b"%04d" % number * (size // 4))
    os.fsync(kept.fileno())
    kept.close()
    here.umount(mount)
    again = here.mount("again") / "folder"
    assert (again / "before0").read_bytes() == b"after!"
    for number in range(200):
        size = 40_000 if number % 10 == 5 else 100
        assert (again / f"file{number}").read_bytes() == b"%04d" % number * (size // 4)


def test_files_may_be_closed_and_removed_during_write_back(make_cluster):
    """A thread syncs continuously, so some data is sent earlier than scheduled."""
    mount = make_cluster().mount()
    over = threading.Event()

    def sync():
        directory = os.open(mount, os.O_RDONLY)
        while not over.is_set():
            os.fsync(directory)
        os.close(directory)

    syncing = threading.Thread(target=sync)
    syncing.start()
    try:
        for number in range(200):
            path = mount / f"file{number}"
            with path.open("wb", buffering=0) as file:
                for _ in range(20):
                    file.write(bytes(5_000))
            path.unlink()
    finally:
        over.set()
        syncing.join()
    assert os.listdir(mount) == []


def test_close_reports_an_exceeded_quota(make_cluster, tidefs_command, wait_until):
    """Mail is appended under an fcntl(2) lock, as mail delivery agents do."""
    cluster = make_cluster()
    tidefs_command("volume", "create", cluster.directory, "post", "--quota", "100KiB")
    mount = cluster.mount("mnt", "--mode", "nfs")
    mailbox = os.open(mount / "post" / "mbox", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    fcntl.lockf(mailbox, fcntl.LOCK_EX)
    os.write(mailbox, b"m" * 151_000)
    wait_until(lambda: "Commit" in json.loads(os.getxattr(mount, STATS_XATTR))["round_trips"])
    with pytest.raises(OSError, match="quota"):
        os.close(mailbox)
