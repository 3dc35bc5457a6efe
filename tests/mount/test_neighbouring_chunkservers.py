"""Chunkservers and metaservers of the last release and of this one in one cluster."""

import os
import signal

import pytest
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.last_release import last_release

pytestmark = pytest.mark.mount

__all__ = ["last_release"]
CHUNK = bytes(range(256)) * 4096


@pytest.mark.slow
def test_chunkservers_and_metaservers_of_both_releases_interoperate(
    last_release, stage, wait_until
):
    """Data written before a server is replaced stays known, intact and writable."""
    last, this = (LiveCluster(stage / "cluster", one) for one in (last_release, None))
    last.up("--chunkservers", 2, "--replicas", 2)
    mount = last.mount()
    file = mount / "file"

    def replace(name, release):
        pid = last.pids()[name]
        os.kill(pid, signal.SIGTERM)
        wait_for_end([pid], STOP_TIMEOUT_MS)
        release.up()

    for number, (name, release) in enumerate(
        [("chunk-1", this), ("chunk-2", this), ("meta-1", this), ("chunk-1", last)]
    ):
        with file.open("wb" if number == 0 else "r+b") as written:
            written.write(CHUNK + b"%d" % number)
            os.fsync(written.fileno())
        replace(name, release)
        wait_until(lambda: not this.status()["problems"])
        assert file.read_bytes() == CHUNK + b"%d" % number
    last.umount(mount)
