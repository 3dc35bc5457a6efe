"""A real mount in mode coda loses its servers just after it has changed files in memory."""

import os
import signal

import pytest
from tidefs.tests.live_cluster import kill_and_wait

pytestmark = pytest.mark.mount

FILES = 60


def content(number):
    """Return the data of a file: some files are inline, and others need chunks."""
    return b"%d\n" % number * (1 if number % 3 else 10_000)


def unpack(directory):
    for number in range(FILES):
        (directory / "new").write_bytes(content(number))
        (directory / "new").rename(directory / f"file{number}")


def is_all_there(directory):
    names = [f"file{number}" for number in range(FILES)]
    if not directory.exists() or sorted(os.listdir(directory)) != sorted(names):
        return False
    return all((directory / name).read_bytes() == content(at) for at, name in enumerate(names))


def sync(directory):
    descriptor = os.open(directory, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def test_the_connection_is_lost_while_a_tree_is_unpacked(
    make_cluster, stage, monkeypatch, wait_until
):
    """The mount is also killed while it is offline."""
    monkeypatch.setenv("XDG_STATE_HOME", str(stage / "cache"))
    cluster = make_cluster()
    point = cluster.mount("mnt", "--mode", "coda")
    for name in ("connected", "cut off"):
        (point / name).mkdir()
    unpack(point / "connected")
    (pid,) = cluster.client_pids()
    (server,) = cluster.pids("metaserver").values()
    os.kill(server, signal.SIGSTOP)
    try:
        unpack(point / "cut off")
        sync(point / "cut off")
        assert is_all_there(point / "connected")
        assert is_all_there(point / "cut off")
        kill_and_wait(pid)
    finally:
        os.kill(server, signal.SIGCONT)
    cluster.mount("mnt", "--mode", "coda")
    other = cluster.mount("other")
    for name in ("connected", "cut off"):
        wait_until(lambda name=name: is_all_there(other / name))
        assert is_all_there(point / name)
