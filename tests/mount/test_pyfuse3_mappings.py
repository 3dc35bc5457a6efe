"""With the pyfuse3 driver, O_RDWR files can be mapped in the modes that have direct I/O."""

import os
import sqlite3
from contextlib import closing

import pytest
from tidefs.tests.mount.drivers import NEEDS_PYFUSE3

pytestmark = [pytest.mark.mount, pytest.mark.ci, NEEDS_PYFUSE3]


@pytest.fixture(params=["strict", "uncached"])
def pair(request, standing):
    return standing.pair("-o", f"driver=pyfuse3,mode={request.param}")


def test_sqlite_works_in_mode_wal(pair):
    here, there = (directory / "db" for directory in pair)
    with closing(sqlite3.connect(here)) as database:
        assert database.execute("pragma journal_mode=wal").fetchall() == [("wal",)]
        database.executescript("create table t(x); insert into t values (1)")
    with closing(sqlite3.connect(there)) as database:
        assert database.execute("select x from t").fetchall() == [(1,)]


def test_a_mappable_file_shows_each_write_of_another_mount(pair):
    here, there = (directory / "file" for directory in pair)
    there.write_bytes(b"old")
    with open(here, "r+b", 0) as file:
        for data in (b"old", b"new", b"now", b"longer", b"s"):
            there.write_bytes(data)
            os.utime(there, ns=(0, 0))  # the kernel cannot tell the change from the mtime
            assert os.pread(file.fileno(), 100, 0) == data
