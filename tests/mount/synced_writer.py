"""A program that appends synced records until it fails, and prints the file's name after each.

    python synced_writer.py RUN PATH...

RUN is a number, which determines the records. Each PATH is named ``log`` or ``database``. The files
take turns at random.
"""

import itertools
import os
import random
import sqlite3
import sys
from pathlib import Path


def record(run, number):
    """A line that names itself. A few are too long for one request to a chunkserver."""
    chance = random.Random(f"{run} {number}")
    length = 140_000 if chance.random() < 0.002 else chance.randrange(1_000)
    return b"run %d, record %d: %s\n" % (run, number, chance.randbytes(length).hex().encode())


def write_log(path, run):
    file = os.open(path, os.O_WRONLY | os.O_APPEND)
    for number in itertools.count():
        data = record(run, number)
        assert os.write(file, data) == len(data)
        os.fsync(file)
        yield


def write_database(path, run):
    database = sqlite3.connect(path, isolation_level=None)
    database.execute("pragma synchronous = full")
    # After a checkpoint, SQLite overwrites its write-ahead log. Until then, it appends.
    pages = 40 if run % 8 == 0 else 1_000
    database.execute(f"pragma wal_autocheckpoint = {pages}")
    for number in itertools.count():
        database.execute("begin immediate")
        database.execute("insert into records values (?)", [record(run, number)])
        database.execute("update total set count = count + 1")
        database.execute("commit")
        yield


def main(run, paths):
    kinds = {"log": write_log, "database": write_database}
    writers = [(path.name, kinds[path.name](path, run)) for path in paths]
    chance = random.Random(run)
    while True:
        name, writer = chance.choice(writers)
        next(writer)
        os.write(sys.stdout.fileno(), f"{name}\n".encode())


if __name__ == "__main__":
    main(int(sys.argv[1]), [*map(Path, sys.argv[2:])])
