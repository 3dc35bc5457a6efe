"""Locks and lock files on real mounts, when a mount is stopped, killed or mounted again."""

import fcntl
import json
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager, suppress

import pytest
from tidefs.tests.live_cluster import clients

pytestmark = pytest.mark.mount

HOLDER = """
import fcntl, sys
file = open(sys.argv[1], "wb", buffering=0)
fcntl.flock(file, fcntl.LOCK_EX)
print(flush=True)
sys.stdin.read()
file.write(b"later")
file.close()
"""
WAL_WRITER = """
import os, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("pragma journal_mode=wal; pragma synchronous=full; create table t (x)")
index = os.open(sys.argv[1] + "-shm", os.O_RDWR)
for number in range(20):
    database.execute("insert into t values (?)", (number,))
    if number == 5:
        os.fsync(index)  # the servers keep this version
print(flush=True)
sys.stdin.read()
"""


class Pair:
    """Two mounts with a short session lease. Only the first has processes to signal."""

    def __init__(self, make_cluster, protection="10m"):
        self.cluster = make_cluster(session_lease="4s", lock_protection=protection)
        self.first = self.cluster.mount("first")
        self._pids = [*clients(self.first.parent)]
        self.second = self.cluster.mount("second")

    def signal(self, number):
        for pid in self._pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def locks(self):
        return json.loads(self.cluster.call("locks", self.cluster.directory, "--json").stdout)[
            "locks"
        ]

    @contextmanager
    def running(self, program, name):
        """Run a program on the first mount. It waits after its first line, until the block ends."""
        command = [sys.executable, "-c", program, self.first / name]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout.readline()
            try:
                yield process
            finally:
                self.signal(signal.SIGCONT)


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_reader_takes_the_lock_only_of_a_killed_mount(make_cluster, wait_until, number):
    pair = Pair(make_cluster)
    with pair.running(HOLDER, "data") as writer:
        pair.signal(number)
        wait_until(lambda: pair.locks()[0]["silent"])
        with (pair.second / "data").open() as file:
            if number == signal.SIGKILL:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                return
            with pytest.raises(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    assert (writer.returncode, (pair.second / "data").read_bytes()) == (0, b"later")


@pytest.mark.parametrize("protection", ["10m", "1s"])
def test_a_reader_never_misses_commits_in_the_write_ahead_log_of_a_stopped_mount(
    make_cluster, wait_until, protection
):
    """The servers have a stale index. To rebuild it, SQLite must take the writer's locks."""

    def count():
        with closing(sqlite3.connect(pair.second / "database")) as database:
            try:
                return database.execute("select count(*) from t").fetchone()[0]
            except sqlite3.OperationalError as error:
                return error.sqlite_errorname

    pair = Pair(make_cluster, protection)
    with pair.running(WAL_WRITER, "database"):
        wait_until(lambda: all(one["mode"] == "shared" for one in pair.locks()))
        pair.signal(signal.SIGSTOP)
        assert count() == ("SQLITE_PROTOCOL" if protection == "10m" else 20)
    assert count() == 20


@pytest.mark.parametrize("has_rival", [False, True])
def test_an_earlier_mount_is_a_rival_only_while_it_is_mounted(make_cluster, has_rival):
    cluster = make_cluster()
    first = cluster.mount("first")
    (first / "jobs" / "earlier").mkdir(parents=True)
    if not has_rival:
        cluster.umount(first)
    point = cluster.mount("second")
    for number in range(200):
        (point / "jobs" / str(number)).mkdir()
    sent = json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]["MakeDirectory"]
    assert (sent == 200) == has_rival
