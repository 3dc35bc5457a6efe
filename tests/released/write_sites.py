"""Writes ``COMMIT-sites.tar.xz``: what a release stores for several clusters, and for lost changes.

    python tests/released/write_sites.py RELEASE

needs FUSE. All servers, mounts and commands run that release. The archive contains:

| directory | contents |
|---|---|
| `home` | volume `data`; referrals `builds` and `projects`; retained copy `projects.moved-1` |
| `member` | the volumes `builds` and `projects` |
| `standby` | the target of a mirror of `home`, after two rounds |
| `cache` | a salvage store, with the lost write of `d/report` |

``content`` gives the data of each file.
"""

import contextlib
import fcntl
import os
import re
import sys
import tarfile
import tempfile
from pathlib import Path

from tidefs import admin
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.released.source import RELEASES, unpack

CLUSTERS = "home", "member", "standby"
FILE_BYTES = 300_000


def content(label):
    """Data that needs a chunk, and that compresses well."""
    return (label.encode() * FILE_BYTES)[:FILE_BYTES]


def archive_of(release):
    return Path(__file__).with_name(f"{RELEASES[release]}-sites.tar.xz")


def write_volumes(home, member, standby):
    for cluster, name in ((home, "data"), (home, "projects"), (member, "builds")):
        home.call("volume", "create", cluster.directory, name)
    home.call("volume", "link", home.directory, "builds", "--to", member.directory)
    point = home.mount()
    for path in ("top", "data/first", "builds/output"):
        (point / path).write_bytes(content(path))
    (point / "projects/plan").write_bytes(content("draft"))
    home.call("snapshot", "create", point / "projects", "draft")
    (point / "projects/plan").write_bytes(content("projects/plan"))
    move = "--to", member.directory, "--leave-history"
    home.call("volume", "migrate", home.directory, "projects", *move)
    home.call("mirror", "run", home.directory, standby.directory)
    (point / "data/second").write_bytes(content("data/second"))
    home.call("mirror", "run", home.directory, standby.directory)
    home.umount(point)


def lose_a_write(cluster, cache):
    """Evict a mount that has buffered a write under a lock."""
    point = cluster.mount("laptop", "--mode", "nfs", "-o", f"cache_dir={cache}")
    (point / "d").mkdir()
    # A command would start too slowly: the write must still be buffered at the eviction.
    with (
        admin.connect(cluster.directory) as connection,
        contextlib.suppress(OSError),
        (point / "lock").open("wb") as lock,
    ):
        os.fsync(lock)
        fcntl.flock(lock, fcntl.LOCK_EX)
        (held,) = connection.list_locks()
        with (point / "d/report").open("wb", buffering=0) as file:
            file.write(b"precious")
            connection.evict_clients([held.session], force=True)
            os.fsync(file)
    cluster.call("umount", point, check=False)
    assert "1 lost change" in cluster.call("salvage", cache).stdout


def main(release):
    with tempfile.TemporaryDirectory() as temporary:
        top = Path(temporary)
        home, member, standby = (LiveCluster(top / name, unpack(release)) for name in CLUSTERS)
        with contextlib.closing(Stage(top)):
            for cluster in (home, member, standby):
                cluster.up("--chunkservers", 1)
            write_volumes(home, member, standby)
            lose_a_write(member, top / "cache")
            for cluster in (home, member, standby):
                cluster.down()
        with tarfile.open(archive_of(release), "w:xz") as packed:
            for name in (*CLUSTERS, "cache"):
                packed.add(top / name, name, filter=without_logs)


def without_logs(member):
    """Omit the diagnostic logs. The Raft log is a directory."""
    return None if member.isfile() and re.search(r"/log$|/mounts/", member.name) else member


if __name__ == "__main__":
    main(sys.argv[1])
