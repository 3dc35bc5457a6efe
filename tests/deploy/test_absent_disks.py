"""The mount point of an absent disk is not taken for a new disk."""

import os

import pytest
import tidefs
from tidefs.deploy.exits import Exit
from tidefs.tests.conftest import LiveCluster
from tidefs.tests.released.source import unpack

DATA = bytes(range(256)) * 1000


@pytest.mark.parametrize(
    ("release", "path", "code"),
    [
        pytest.param(None, "chunk-1/data", Exit.PARTIAL, marks=pytest.mark.smoke),
        ("0.3", "chunk-1/data", Exit.PARTIAL),
        (None, "chunk-1", Exit.PARTIAL),
        (None, "meta-1/data", Exit.FOREIGN),
    ],
)
def test_a_server_waits_for_its_disk(release, path, code, stage):
    cluster = LiveCluster(stage / "cluster")
    creator = LiveCluster(cluster.directory, release and unpack(release, stage / "release"))
    creator.up("--chunkservers", 1)
    with tidefs.connect(cluster.directory) as fs:
        fs.put("file", DATA)
    cluster.down()
    point = cluster.directory / path
    disk = point.rename(stage / "disk")
    point.mkdir()

    done = cluster.call("up", cluster.directory, check=False)
    assert (done.returncode, str(point) in done.stderr, os.listdir(point)) == (code, True, [])
    problems = " ".join(cluster.status()["problems"])
    assert (str(point) in problems, "delete" in problems) == (True, False)

    disk.rename(point)
    cluster.up()
    with tidefs.connect(cluster.directory) as fs:
        assert fs.read_bytes("file") == DATA


def test_only_the_empty_disk_of_a_chunkserver_is_formatted(make_cluster, stage):
    cluster = make_cluster(chunkservers=2)
    cluster.down()
    data = cluster.directory / "chunk-1/data"
    data.rename(stage / "failed")
    for other in ("chunk-2", "meta-1", "none"):
        names = ("--format", "chunk-1", "--format", other)
        done = cluster.call("up", cluster.directory, *names, check=False)
        assert (done.returncode, data.exists()) == (Exit.USAGE, False)
    done = cluster.up("--format", "chunk-1")
    assert "formatted chunk-1; retain its old disk" in done.stderr
    cluster.healthy()
