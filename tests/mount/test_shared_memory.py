"""A database that shares memory is refused on a second mount, and can move there afterwards."""

import fcntl
import mmap
import os
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager

import lmdb
import pytest

pytestmark = [pytest.mark.mount, pytest.mark.slow]

WRITER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("pragma journal_mode=wal; pragma synchronous=normal; create table t (x)")
print(flush=True)
for line in sys.stdin:
    database.execute("insert into t values (?)", (line.strip(),))
    print(flush=True)
database.close()
"""
CONNECTED = [pytest.param("strict", marks=pytest.mark.ci), "nfs", "uncached", "afs", "coda"]


def mounts(make_cluster, mode):
    cluster = make_cluster()
    return [cluster.mount(name, "--mode", mode) for name in ("one", "two")]


@contextmanager
def descriptor_of(path):
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@pytest.mark.outside_ci
@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached", "afs", "coda"])
def test_sqlite(make_cluster, mode):
    """The second connection has opened the log before the last commit of the first. SQLite takes
    10 s to give up."""
    one, two = mounts(make_cluster, mode)
    command = [sys.executable, "-c", WRITER, one / "db"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes) as writer:
        assert writer.stdout.readline()
        with descriptor_of(two / "db-shm") as index, pytest.raises(BlockingIOError):
            fcntl.lockf(index, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 128)
        with closing(sqlite3.connect(two / "db", isolation_level=None)) as second:
            with pytest.raises(sqlite3.OperationalError, match="locking protocol"):
                second.execute("insert into t values ('refused')")
            writer.communicate("first\n")
            second.execute("insert into t values ('second')")
    with closing(sqlite3.connect(one / "db")) as again:
        assert again.execute("select x from t").fetchall() == [("first",), ("second",)]


@pytest.mark.parametrize("mode", CONNECTED)
def test_lmdb(make_cluster, mode):
    one, two = mounts(make_cluster, mode)
    for name, subdir in (("directory", True), ("file", False)):
        with lmdb.open(str(one / name), subdir=subdir) as first:
            with pytest.raises(lmdb.LockError):
                lmdb.open(str(two / name), subdir=subdir)
            with first.begin(write=True) as transaction:
                transaction.put(b"first", b"1")
        with lmdb.open(str(two / name), subdir=subdir) as second, second.begin() as transaction:
            assert transaction.get(b"first") == b"1"


@pytest.mark.parametrize("mode", CONNECTED)
def test_a_mapping_confines_only_a_byte_that_is_downgraded(make_cluster, mode):
    one, two = mounts(make_cluster, mode)
    (one / "memory").write_bytes(bytes(4096))
    shared = fcntl.LOCK_SH | fcntl.LOCK_NB
    with descriptor_of(one / "memory") as first, descriptor_of(two / "memory") as second:
        with mmap.mmap(first, 4096) as pages:
            fcntl.lockf(first, fcntl.LOCK_EX)
            pages[:3] = b"new"
            pages.flush()
            fcntl.lockf(first, shared)
            fcntl.lockf(second, shared)
            assert os.pread(second, 3, 0) == b"new"
            fcntl.lockf(second, fcntl.LOCK_UN)

            fcntl.lockf(first, fcntl.LOCK_EX, 1)
            fcntl.lockf(first, shared, 1)
            with pytest.raises(BlockingIOError):
                fcntl.lockf(second, shared, 1)
        fcntl.lockf(first, fcntl.LOCK_EX, 1)
        fcntl.lockf(first, shared, 1)
        fcntl.lockf(second, shared, 1)
