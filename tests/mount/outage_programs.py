"""Ordinary programs that work in the current directory: ``python outage_programs.py FUNCTION ...``.

A writer takes one step for each number on its input, and then prints the number.
"""

import hashlib
import os
import sqlite3
import sys
import tempfile
import zipfile
from contextlib import closing
from importlib import import_module
from pathlib import Path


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


def write_sqlite(mode="wal"):
    with closing(sqlite3.connect("data.db", isolation_level=None)) as database:
        assert database.execute(f"pragma journal_mode = {mode}").fetchall() == [(mode,)]
        database.executescript("pragma wal_autocheckpoint = 20; create table rows (step, data)")
        database.execute("create table notes (text)")
        for step in steps():
            database.execute("insert into rows values (?, ?)", (step, block(step)))


def show_sqlite():
    with closing(sqlite3.connect("data.db")) as database:
        say(database.execute("pragma integrity_check").fetchall())
        say([(step, data == block(step)) for step, data in database.execute("select * from rows")])


def count_sqlite():
    with closing(sqlite3.connect("data.db", timeout=1)) as database:
        say(database.execute("select count(*) from rows").fetchall())


def insert_sqlite():
    with closing(sqlite3.connect("data.db", isolation_level=None, timeout=120)) as database:
        database.execute("insert into notes values ('of a colleague')")


def check_sqlite(steps, notes):
    """The database is intact, and has each committed row. The interrupted step may have one."""
    with closing(sqlite3.connect("data.db")) as database:
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)], "damaged"
        rows = database.execute("select * from rows").fetchall()
        assert rows == [(step, block(step)) for step in range(len(rows))], "wrong rows"
        assert len(rows) - int(steps) in (0, 1), len(rows)
        assert len(database.execute("select * from notes").fetchall()) == int(notes), "notes"


def write_memmap():
    array = import_module("numpy").memmap("array", "u1", "w+", shape=(16, len(block(0))))
    for step in steps():
        array[step % len(array)] ^= memoryview(block(step))
        if step % 3 == 0:
            array.flush()
    array.flush()


def write_checkpoints():
    for step in steps():
        Path("new").write_bytes(10 * block(step))
        os.replace("new", f"checkpoint{step}")
        os.symlink(f"checkpoint{step}", "next")
        os.replace("next", "latest")
        if step >= 2:
            os.remove(f"checkpoint{step - 2}")


def write_wheel():
    files = {f"sample/module{number}.py": f"VALUE = {number}\n" for number in range(20)}
    files["sample-1.dist-info/METADATA"] = "Metadata-Version: 2.1\nName: sample\nVersion: 1\n"
    files["sample-1.dist-info/WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n"
    files["sample-1.dist-info/RECORD"] = "".join(f"{name},,\n" for name in files)
    with zipfile.ZipFile("sample-1-py3-none-any.whl", "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)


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
    sys.tracebacklimit = 0  # a traceback is the sign of a bug in TideFS
    globals()[sys.argv[1]](*sys.argv[2:])
