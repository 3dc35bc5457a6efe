"""Ordinary programs that work in the current directory: ``python outage_programs.py FUNCTION``.

A writer takes one step for each number on its input, and then prints the number.
"""

import hashlib
import os
import sqlite3
import sys
import tempfile
from contextlib import closing
from importlib import import_module


def steps():
    for line in sys.stdin:
        yield int(line)
        say(int(line))


def say(value):
    os.write(1, f"{value}\n".encode())


def block(step):
    return hashlib.shake_128(b"%d" % step).digest(20_000)


def write_hdf5():
    with import_module("h5py").File("data.h5", "w") as file:
        for step in steps():
            file[str(step)] = memoryview(block(step))
            if step % 3 == 0:
                file.flush()


def show_hdf5():
    with import_module("h5py").File("data.h5") as file:
        say({name: bytes(data[:]) == block(int(name)) for name, data in file.items()})


def write_sqlite():
    with closing(sqlite3.connect("data.db", isolation_level=None)) as database:
        assert database.execute("pragma journal_mode = wal").fetchall() == [("wal",)]
        database.executescript("pragma wal_autocheckpoint = 20; create table rows (step, data)")
        for step in steps():
            database.execute("insert into rows values (?, ?)", (step, block(step)))


def show_sqlite():
    with closing(sqlite3.connect("data.db")) as database:
        say(database.execute("pragma integrity_check").fetchall())
        say([(step, data == block(step)) for step, data in database.execute("select * from rows")])


def write_temporary():
    with tempfile.TemporaryFile(dir=".") as file:
        for step in steps():
            file.write(block(step))
            if step % 3 == 0:
                os.fsync(file)
        file.seek(0)
        with open("result", "wb") as result:
            result.write(file.read())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
