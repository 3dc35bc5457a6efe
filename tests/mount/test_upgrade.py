"""The upgrade from release 0.7, as an operator does it: unmount, stop, install, start."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from tidefs.tests.deploy.machines import fails
from tidefs.tests.live_cluster import COMMAND_TIMEOUT_S, LiveCluster
from tidefs.tests.mount import busy
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.released.source import unpack

pytestmark = [pytest.mark.mount, pytest.mark.slow]

MODES = ("strict", "afs", "coda")
ROUNDS = 3


@pytest.fixture
def old(stage):
    return LiveCluster(stage / "cluster", unpack("0.7"))


@pytest.fixture
def new(stage):
    return LiveCluster(stage / "cluster")


def work(directory, name):
    """Run ``busy.py`` for at least ROUNDS rounds; return their number."""
    command = [sys.executable, busy.__file__, directory, name]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        for _ in range(ROUNDS):
            assert program.stdout.readline()
        program.stdin.close()
        rounds = ROUNDS + len(program.stdout.readlines())
        assert program.wait(COMMAND_TIMEOUT_S) == 0
    return rounds


def check_servers(cluster, wait_until):
    def are_same():
        said = cluster.call("cluster", "status", cluster.directory, "--verify", check=False)
        assert "differ" not in said.stdout, said.stdout
        return said.returncode == 0

    wait_until(are_same)
    cluster.call("fsck", cluster.directory, "--read")
    assert "Traceback" not in "".join(log.read_text() for log in cluster.directory.glob("*/*log"))


def write_synced(path):
    with path.open("wb") as file:
        file.write(b"new")
        file.flush()
        os.fsync(file.fileno())


def test_files_snapshots_and_offline_work_survive_the_upgrade(old, new, wait_until):
    old.up("--metaservers", 3, "--chunkservers", 3)
    points = {mode: old.mount(mode, "--mode", mode) for mode in MODES}
    (points["strict"] / "work").mkdir()
    rounds = {mode: work(point / "work", mode) for mode, point in points.items()}
    old.call("snapshot", "create", points["strict"] / "work", "before")
    os.listdir(points["coda"])
    old.call("disconnect", points["coda"])
    (points["coda"] / "offline").write_text("unsent")
    for point in points.values():
        old.umount(point)
    old.down()

    new.up()
    for mode in MODES:
        new.mount(mode, "--mode", mode)
    new.call("reconnect", points["coda"])
    assert (points["strict"] / "offline").read_text() == "unsent"
    for mode, point in points.items():
        assert busy.all_is_there(point / "work", mode, rounds[mode])
        again = work(point / "work", f"{mode}_again")
        assert busy.all_is_there(points["strict"] / "work", f"{mode}_again", again)
    assert busy.all_is_there(points["strict"] / "work/.snapshots/before", "afs", rounds["afs"])
    check_servers(new, wait_until)


def test_a_copy_from_before_the_upgrade_rolls_it_back(old, new, stage, wait_until):
    old.up("--chunkservers", 1)
    rounds = work(point := old.mount(), "before")
    old.umount(point)
    old.down()
    subprocess.run(["cp", "-a", old.directory, stage / "copy"], check=True)

    new.up()
    write_synced(new.mount() / "later")
    new.umount(point)
    new.down()
    assert old.call("up", old.directory, check=False).returncode, "0.7 opens an upgraded cluster"
    old.down()

    shutil.rmtree(old.directory)
    (stage / "copy").rename(old.directory)
    old.up()
    assert busy.all_is_there(old.mount(), "before", rounds)
    assert not (point / "later").exists()
    check_servers(old, wait_until)


def test_an_upgraded_cluster_is_secured_at_its_first_start(old, new, stage, wait_until):
    laptop = Laptop(stage, "laptop")
    old.up("--metaservers", 3, "--chunkservers", 1)
    old.down()
    new.up()
    rounds = work(here := new.mount(), "here")
    said = new.call("access", "add", new.directory, laptop.name, "--trusted").stdout
    laptop.mount(None, re.search(r"tidefs mount (\S+) MOUNTPOINT", said)[1])
    assert busy.all_is_there(laptop.point, "here", rounds)
    (here / "unread").write_bytes(busy.content("here", 1))

    new.call("access", "remove", new.directory, laptop.name)
    wait_until(lambda: fails(lambda: write_synced(laptop.point / "new")))
    assert fails((laptop.point / "unread").read_bytes)
    assert busy.check(here / "unread") == 1
    check_servers(new, wait_until)
