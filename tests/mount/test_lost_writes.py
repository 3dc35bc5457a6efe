"""Acknowledged writes are stored, or their loss is reported to a program."""

import fcntl
import json
import os
import threading

import pytest
from tidefs.client.vfs.mount_xattrs import STATS_XATTR

pytestmark = pytest.mark.mount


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
