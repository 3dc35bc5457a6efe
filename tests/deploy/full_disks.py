"""Counts the chunks that a cluster stores, and fills the disk of its chunkserver."""

import os
import subprocess
from contextlib import contextmanager

from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.fs.messages.meta import GetStatus
from tidefs.tests.capabilities import require
from tidefs.tests.waiting import wait_until


def chunk_files(cluster):
    """A chunk never grows without a write grant, which first copies a chunk of a snapshot."""
    return {path.name for path in cluster.directory.glob("chunk-*/data/chunks/*/*")}


@contextmanager
def fill_chunkservers(cluster):
    """Start a cluster whose chunkserver has a disk of its own. Yields it, and a function that
    takes all free space of that disk."""
    require("mounts")
    cluster.start().down()
    disk, saved = cluster.directory / "chunk-1/data", cluster.directory / "saved"
    disk.rename(saved)
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m,mode=700", "tmpfs", disk], check=True)

    def is_full():
        status = in_session(Target(str(cluster.directory)), lambda one: one.call(GetStatus()))
        return not any(one.free_bytes for one in status.servers if one.total_bytes == 200 << 20)

    def fill():
        space = os.statvfs(disk)
        with (disk / "ballast").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - (1 << 20))
        wait_until(is_full)

    try:
        subprocess.run(["cp", "-a", f"{saved}/.", disk], check=True)
        cluster.up()
        yield cluster, fill
    finally:
        subprocess.run(["umount", "-l", disk], check=True)
