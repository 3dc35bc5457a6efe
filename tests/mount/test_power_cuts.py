"""Real programs on real disks that lose power: each file is a prefix of what was written.

Each server has an ext4 image on a loop device, which is mounted again without a reboot. ``DEPTH=5``
makes thirty cuts.
"""

import io
import os
import random
import subprocess
import sys
import tarfile
from contextlib import ExitStack, contextmanager

import pytest
import tidefs
import trio
from tidefs.deploy.fstest.testbed.disks import Disk
from tidefs.tests.deploy.stress.crash_programs import provide_redis_server
from tidefs.tests.depth import deep
from tidefs.tests.live_cluster import kill_and_wait
from tidefs.tests.mount.synced_files import SETTINGS, Log, writing
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.slow]

MODES = ("strict", "nfs", "afs")
SIZES = (100, 20_000, 100_000, 100_000, 700_000, 3_000_000)
LOGGER = """
import itertools, sys, time
with open(sys.argv[1], "ab", buffering=0) as log:
    for number in itertools.count():
        log.write(b"%099d\\n" % number * 10)
        time.sleep(0.005)
"""


def make_archive(path):
    chance = random.Random(1)
    files = {f"file{number}": chance.randbytes(chance.choice(SIZES)) for number in range(300)}
    with tarfile.open(path, "w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return files


@contextmanager
def running(*command):
    quiet = dict.fromkeys(("stdout", "stderr"), subprocess.DEVNULL)
    with subprocess.Popen(command, **quiet) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def redis(directory, socket):
    """Apart from its log of appends, Redis has its defaults: it syncs once a second."""

    def answers():
        assert server.poll() is None, "Redis does not start"
        ping = subprocess.run(["redis-cli", "-s", socket, "ping"], capture_output=True, check=False)
        return ping.stdout == b"PONG\n"

    options = "--port", "0", "--unixsocket", socket, "--dir", directory, "--appendonly", "yes"
    with running("redis-server", *options) as server:
        wait_until(answers)
        yield


def with_disks(cluster, stack):
    cluster.down()
    disks = []
    for data in sorted(cluster.directory.glob("*/data")):
        point = cluster.directory.parent / f"disk-{data.parent.name}"
        disks.append(Disk(point, data))
        trio.run(disks[-1].create)
        stack.callback(subprocess.run, ["umount", "--lazy", point], check=False)
    cluster.up()
    return disks


def work_until_the_cut(cluster, disks, mount, directory, chance):
    """Kill the servers and the client in the middle of the work, without their unsynced pages."""
    stage, pids = cluster.directory.parent, [*cluster.pids().values(), cluster.client_pid(mount)]
    socket, load = stage / "redis", ("-t", "set", "-r", "1000", "-d", "200", "-c", "1", "-l")
    with (
        redis(directory, socket),
        running("redis-benchmark", "-s", socket, *load),
        running(sys.executable, "-c", LOGGER, directory / "log") as logger,
        running("tar", "-xf", stage / "archive.tar", "-C", directory / "unpacked"),
    ):
        with pytest.raises(subprocess.TimeoutExpired):
            logger.wait(chance.uniform(2, 6))
        for disk in chance.sample(disks, len(disks)):
            disk.cut_power()
        kill_and_wait(*pids, missing_ok=True)  # a server ends when its disk fails
    subprocess.run(["umount", "--lazy", mount], check=True)
    for disk in disks:
        trio.run(disk.reboot)


def check(directory, files, socket):
    """Returns how much has survived."""
    log = (directory / "log").read_bytes() if os.path.lexists(directory / "log") else b""
    lines = (b"%099d\n" % number * 10 for number in range(len(log) // 1000 + 1))
    assert b"".join(lines).startswith(log), "the log"
    unpacked = {path.name: path.read_bytes() for path in (directory / "unpacked").iterdir()}
    assert [name for name, data in unpacked.items() if not files[name].startswith(data)] == []
    appends = sum(path.stat().st_size for path in directory.glob("appendonlydir/*.aof"))
    with redis(directory, socket):
        return f"{len(log)} bytes of the log, {len(unpacked)} files, {appends} bytes of Redis"


@pytest.mark.timeout(600)
@pytest.mark.requires("loop", programs=["redis-cli"])
@pytest.mark.parametrize("machines", [1, 3])
def test_each_file_is_a_prefix_of_what_was_written(make_cluster, stage, monkeypatch, machines):
    provide_redis_server(stage, monkeypatch)
    files, chance = make_archive(stage / "archive.tar"), random.Random(machines)
    cluster = make_cluster(
        metaservers=machines, chunkservers=machines, replicas=machines, **SETTINGS
    )
    with ExitStack() as stack:
        disks = with_disks(cluster, stack)
        stack.callback(cluster.call, "down", cluster.directory, "--force", check=False)
        for cut in range(deep(len(MODES))):
            mode = MODES[cut % len(MODES)]
            mount = cluster.mount(f"writer{cut}", "--mode", mode)
            (mount / str(cut) / "unpacked").mkdir(parents=True)
            subprocess.run(["sync", mount], check=True)
            work_until_the_cut(cluster, disks, mount, mount / str(cut), chance)
            cluster.up()
            reader = cluster.mount("reader")
            survived = check(reader / str(cut), files, stage / "redis")
            sys.stdout.write(f"cut {cut}, {mode}: {survived}\n")
            subprocess.run(["rm", "-r", reader / str(cut)], check=True)
            cluster.umount(reader)


def test_the_api_shows_no_size_that_is_unknown(make_cluster):
    cluster = make_cluster(**SETTINGS)
    mount = cluster.mount()
    log = Log(mount)
    with writing(mount, 0, log) as writer:
        writer.wait_for(20)
        kill_and_wait(cluster.client_pid(mount), *cluster.pids("chunkserver").values())
    with tidefs.connect(cluster.directory, timeout=10) as files:
        with pytest.raises(OSError, match="size of inode"):
            files.stat(Log.NAME)
        wait_until(lambda: "(in /log)" in str(cluster.status()["problems"]))
        files.remove(Log.NAME)
