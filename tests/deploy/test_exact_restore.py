"""A restored metadata backup has every file exactly as it was."""

import json
import os
import random

import pytest
from tidefs.tests.deploy.recovery_steps import lose
from tidefs.tests.live_cluster import call

pytestmark = [pytest.mark.mount, pytest.mark.full, pytest.mark.timeout(600)]


def tree(point):
    return {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in point.iterdir()}


def change(chance, path):
    luck = chance.random()
    if luck < 0.15:
        path.unlink(missing_ok=True)
    elif luck < 0.3 or not path.exists():
        path.write_bytes(chance.randbytes(chance.randrange(100_000)))
    elif luck < 0.55:
        os.truncate(path, chance.randrange(100_000))
    else:
        with path.open("r+b", buffering=0) as file:
            file.seek(chance.randrange(100_000))
            file.write(chance.randbytes(chance.randrange(30_000)))
            os.fsync(file.fileno())


def test_later_changes_do_not_reach_the_restored_files(make_cluster, stage):
    cluster, chance = make_cluster(metaservers=3), random.Random(1)
    point, backup = cluster.mount(), stage / "tide.bak"
    for _ in range(2):  # the second backup replaces a pin that holds chunks
        for _ in range(200):
            change(chance, point / str(chance.randrange(150)))
        call("backup", "create", cluster.directory, backup)
    then = tree(point)
    for _ in range(1_000):
        change(chance, point / str(chance.randrange(150)))
    call("trash", "empty", point, "--yes")
    assert "for the backup" in call("status", cluster.directory, check=False).stdout
    call("umount", point)
    call("fsck", cluster.directory)  # it waits for the garbage collection
    lose(cluster, "meta-1", "meta-2", "meta-3")
    call("backup", "restore", backup, cluster.directory, "--yes")
    assert tree(cluster.mount()) == then
    call("fsck", cluster.directory, "--read")


def test_fsck_blames_no_file_that_was_only_copied_after_the_backup(make_cluster, stage):
    cluster, backup = make_cluster(metaservers=1, chunkservers=1), stage / "tide.bak"
    point = cluster.mount()
    for name in ("intact", "rewritten"):
        (point / name).write_bytes(b"x" * 100_000)
    call("backup", "create", cluster.directory, backup)
    call("backup", "release", cluster.directory, "--yes")
    with (point / "rewritten").open("r+b") as file:
        file.write(b"y")
    call("umount", point)
    call("backup", "create", cluster.directory, stage / "later.bak")
    call("chunkserver", "add", cluster.directory)
    call("cluster", "set", cluster.directory, "--replicas", "2")
    call("fsck", cluster.directory, "--repair")
    lose(cluster, "meta-1")
    call("backup", "restore", backup, cluster.directory, "--yes")
    checked = call("fsck", cluster.directory, "--read", "--json", check=False)
    assert [one["thing"] for one in json.loads(checked.stdout)["findings"]] == ["/rewritten"]
