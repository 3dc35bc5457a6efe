"""The directories of servers as mount points."""

import os
import shutil
import subprocess
from itertools import count

import pytest
import tidefs
from tidefs.deploy.local_cluster import data_directories, member_slots
from tidefs.deploy.local_cluster.cluster import open_cluster, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.terminal.exits import Failure
from tidefs.fs.ports.ballast import BALLAST
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.tests.live_cluster import LiveCluster

pytestmark = pytest.mark.requires("mounts")

DATA = bytes(range(256)) * 1000


@pytest.fixture
def mount():
    """Mounts an empty disk."""
    points = []

    def mount_one(point, *options):
        point.mkdir(parents=True, exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", *options, "disk", point], check=True)
        points.append(point)
        (point / "lost+found").mkdir()
        return point

    yield mount_one
    for point in reversed(points):
        subprocess.run(["umount", "-l", point], check=True)


def is_on_disk(point):
    return os.path.ismount(point) and {"identity", "lost+found"} <= {*os.listdir(point)}


@pytest.mark.parametrize("path", ["meta-1", "meta-1/data"])
def test_a_replacement_stays_on_its_disk_after_any_interruption(path, mount, tmp_path, monkeypatch):
    point = mount(mount(tmp_path / "cluster") / path)
    cluster, _ = open_or_create(tmp_path / "cluster", EMBEDDED)
    data = cluster.directory / "meta-1/data"
    for steps in count():
        (data / "old").touch()
        left = [None] * steps
        with monkeypatch.context() as patch:
            patch.setattr(data_directories, "_sync", lambda path, left=left: left.pop())
            old = cluster.file.members[0]
            try:
                member_slots.replace_member(cluster, old, [old.server])
            except IndexError:
                cluster = open_cluster(cluster.directory)
        data_directories.rename_new(cluster.directory, cluster.file.members)
        new = cluster.file.members[0]
        assert f"server = {new.server}\n" in (data / "identity").read_text()
        assert ((data / "old").exists(), (data / "hard_state").exists()) == (new == old, True)
        if left:
            break
    assert (os.path.ismount(point), (data / "removed-meta-1").is_dir()) == (True, True)
    assert not [*cluster.directory.glob("new-*")]


def test_a_read_only_disk_is_refused_before_anything_changes(mount, tmp_path):
    cluster, _ = open_or_create(tmp_path, EMBEDDED)
    before = cluster.file
    subprocess.run(["mount", "-o", "remount,ro", mount(tmp_path / "meta-1/data")], check=True)
    with pytest.raises(Failure, match="Read-only"):
        member_slots.replace_member(cluster, before.members[0], [])
    assert open_cluster(tmp_path).file == before


def test_a_new_chunkserver_uses_the_disk_of_its_name(mount, tmp_path):
    cluster, _ = open_or_create(tmp_path, EMBEDDED)
    point = mount(tmp_path / "chunk-2/data")
    for _ in range(2):
        (new,) = member_slots.add_chunkservers(cluster, 1, [])
        cluster.remove([new.server])
        assert is_on_disk(point)
        assert str(new.server) in (point / "identity").read_text()


def test_up_replace_recover_and_restore(mount, stage):
    cluster = LiveCluster(stage / "cluster")
    source = cluster.directory
    disks = [mount(source / name / "data") for name in ("meta-1", "meta-2", "meta-3", "chunk-1")]

    def lose(*lost):
        cluster.down("--force")
        for path in (one for disk in lost for one in disk.iterdir() if one.name != "lost+found"):
            (shutil.rmtree if path.is_dir() else os.unlink)(path)

    cluster.up("--metaservers", 3, "--chunkservers", 1)
    with tidefs.connect(source) as fs:
        fs.put("file", DATA)
    lose(disks[0])
    cluster.call("up", source, check=False)
    cluster.call("cluster", "replace", source, "meta-1")
    assert all(map(is_on_disk, disks))
    lose(*disks[1:3])
    cluster.call("cluster", "recover", source, "--yes")
    cluster.call("backup", "create", source, stage / "backup")
    lose(disks[0])
    cluster.call("backup", "restore", stage / "backup", source, "--yes")
    assert is_on_disk(disks[0])
    assert all(map(os.path.ismount, disks))
    with tidefs.connect(source) as fs:
        assert fs.read_bytes("file") == DATA


def test_servers_start_on_their_own_full_disks(mount, stage, make_cluster, wait_until):
    disks = [mount(stage / "cluster" / name, "-osize=120M") for name in ("meta-1", "chunk-1")]
    cluster = make_cluster()
    wait_until(lambda: all((disk / "data" / BALLAST).exists() for disk in disks))
    cluster.down()
    for disk in disks:
        with (disk / "other").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free)
    assert "started meta-1, chunk-1" in cluster.up().stdout


def test_a_disk_without_inode_counts_is_not_full(mount, tmp_path):
    disk = mount(tmp_path / "disk", "-onr_inodes=0")
    assert (os.statvfs(disk).f_favail, RealDisk(str(disk)).lacks_inodes()) == (0, False)


@pytest.mark.parametrize("name", ["cluster/meta-1", "cluster/chunk-1", "added"])
def test_a_disk_without_inodes_is_reported_and_avoided(
    name, mount, stage, make_cluster, wait_until
):
    disk = mount(stage / name, "-onr_inodes=1000,size=1000T,mode=700")  # attracts all replicas
    cluster = make_cluster(chunkservers=2 if disk.name == "chunk-1" else 1)
    cluster.healthy()
    if name == "added":
        cluster.call("disk", "add", cluster.directory, "chunk-1", disk)
    (other := disk / "other").mkdir()
    for number in range(os.statvfs(disk).f_favail):
        (other / str(number)).touch()
    (alert,) = wait_until(lambda: cluster.status()["alerts"])
    assert (alert["name"], alert["severity"]) == ("INODES_LOW", "warning")
    assert disk.name in alert["cause"]
    with tidefs.connect(cluster.directory) as fs:
        for number in range(5):
            with fs.open(f"/{number}", "wb") as file:
                file.write(DATA)
    shutil.rmtree(other)
    assert cluster.healthy()["chunks"] == 5
