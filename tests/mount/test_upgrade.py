"""A rolling upgrade from the last release to this release, while programs use the files."""

import os
import re
import signal
import subprocess
import sys
from functools import partial

import pytest
from tidefs.deploy.local_cluster.cluster_file import read
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.fs.messages.hello import METASERVER
from tidefs.tests.deploy.machines import fails
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount import busy
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = [pytest.mark.mount, pytest.mark.slow]

SERVERS = ("chunk-1", "meta-1", "meta-2", "meta-3", "chunk-2", "chunk-3")
"""In this order, each server role runs together with the other role of both releases."""


class Program:
    """``busy.py`` on one mount, with its output in ``log``."""

    def __init__(self, name, directory, log):
        self.log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(
                [sys.executable, busy.__file__, directory, name],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
            )

    def rounds(self):
        """Return the number of completed rounds, asserting that the program found no error."""
        said = self.log.read_text()
        assert self.process.poll() in (None, 0), said
        return said.count("\n")

    def finish(self):
        """Let the program finish its round and exit; return the number of rounds."""
        self.process.stdin.close()
        self.process.wait()
        return self.rounds()


@pytest.fixture
def programs():
    """The running programs. They are killed after their mounts, on which they may be blocked."""
    running = {}
    yield running
    for program in running.values():
        program.process.kill()
        program.process.communicate()


def wait_for_work(programs, wait_until):
    wanted = {one: one.rounds() + 2 for one in programs.values()}
    wait_until(lambda: all(one.rounds() >= count for one, count in wanted.items()))


def replace_servers(names, release, programs, wait_until):
    """Steps 2 and 3 of docs/recipes/upgrade.md."""

    def same():
        said = release.call("cluster", "status", release.directory, "--verify", check=False)
        assert "differ" not in said.stdout, said.stdout
        return said.returncode == 0

    pids = release.pids()
    for name in names:
        wait_for_work(programs, wait_until)
        os.kill(pids[name], signal.SIGTERM)
        wait_for_end([pids[name]], STOP_TIMEOUT_MS)
        wait_for_work(programs, wait_until)
        release.up()
        if name.startswith("meta"):
            wait_until(same)


def test_a_trial_upgrade_is_rolled_back(programs, stage, wait_until):
    """As the guide says, one metaserver stays at the last release."""
    old, new = (LiveCluster(stage / "cluster", one) for one in (unpack(LAST_RELEASE), None))
    old.up("--metaservers", 3, "--chunkservers", 3)
    points = {mode: old.mount(mode, "--mode", mode) for mode in ("strict", "afs", "coda")}
    (points["strict"] / "work").mkdir()
    for mode, point in points.items():
        programs[mode] = Program(mode, point / "work", stage / f"{mode}.log")
    for release in (new, old):
        replace_servers([one for one in SERVERS if one != "meta-3"], release, programs, wait_until)
        for point in points.values():
            release.call("mount", "--takeover", release.directory, point)
        wait_for_work(programs, wait_until)
    for mode, point in points.items():
        rounds = programs.pop(mode).finish()
        assert busy.all_is_there(point / "work", mode, rounds)
    old.call("fsck", old.directory)
    assert "Traceback" not in "".join(log.read_text() for log in logs(old))


def test_servers_and_clients_are_replaced_one_by_one(programs, stage, wait_until):
    """Clients of both releases use the cluster during the upgrade, over TCP and by its directory.

    Mutual TLS is then enabled while files are in use.
    """
    last, this = unpack(LAST_RELEASE), None
    old, new = (LiveCluster(stage / "cluster", one) for one in (last, this))
    old.up("--metaservers", 3, "--chunkservers", 3)
    ports = [member.port for member in read(old.directory).of(METASERVER)]
    source = ",".join(f"127.0.0.1:{port}" for port in ports)
    early, late = (Laptop(stage, name) for name in ("early", "late"))
    early.mount(this, source)
    late.mount(last, source)
    here = old.mount()
    (here / "work").mkdir()

    work_on = partial(wait_for_work, programs, wait_until)

    def start(**points):
        for name, point in points.items():
            programs[name] = Program(name, point / "work", stage / f"{name}.log")

    start(early=early.point, late=late.point, here=here)
    replace_servers(SERVERS, new, programs, wait_until)
    work_on()
    new.call("snapshot", "create", early.point / "work", "upgraded")
    work_on()
    new.call("fsck", new.directory)

    rounds = {name: programs.pop(name).finish() for name in ("early", "late", "here")}
    for point in (early.point, late.point, here):
        new.umount(point)
    new.mount()
    start(here_again=here)
    work_on()
    new.call("access", "enable", new.directory)
    said = new.call("access", "add", new.directory, late.name).stdout
    late.mount(this, re.search(r"tidefs mount (\S+) MOUNTPOINT", said)[1])
    for point in (late.point, here):
        for name, count in rounds.items():
            assert busy.all_is_there(point / "work", name, count)
    start(late_again=late.point)
    work_on()
    (here / "unread").write_bytes(busy.content("here", 1))
    while programs:
        programs.popitem()[1].finish()

    new.call("access", "remove", new.directory, late.name)
    wait_until(lambda: fails(lambda: write_synced(late.point / "new")))
    assert fails((late.point / "unread").read_bytes)
    assert busy.check(here / "unread") == 1
    assert "Traceback" not in "".join(log.read_text() for log in logs(new))


def logs(cluster):
    return cluster.directory.glob("*/*log")


def write_synced(path):
    """Write a file and sync it to the servers."""
    with path.open("wb") as file:
        file.write(b"new")
        file.flush()
        os.fsync(file.fileno())
