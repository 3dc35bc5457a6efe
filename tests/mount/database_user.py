"""A program that uses a database whose rows must all have the same number.

    python database_user.py (lmdb | JOURNAL_MODE) PATH

Each line of input is a command, which is answered with the numbers in the rows: ``read``, ``add``
(increment all rows in a transaction), or ``begin`` (the same without the commit).
"""

import sqlite3
import sys

import lmdb

ROWS = 8
PADDING_BYTES = 3_000


def use_sqlite(path, journal):
    database = sqlite3.connect(path, timeout=60, isolation_level=None)
    assert database.execute(f"pragma journal_mode = {journal}").fetchall() == [(journal,)]
    # With so small a cache, uncommitted pages are written to the files.
    database.executescript(f"""
        pragma synchronous = extra; pragma cache_size = 2;
        create table if not exists rows as
        with recursive ids(id) as (select 0 union all select id + 1 from ids limit {ROWS})
        select 0 as number, zeroblob({PADDING_BYTES}) from ids""")
    for command in map(str.strip, sys.stdin):
        database.execute("begin" if command == "read" else "begin immediate")
        if command == "read":
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
        else:
            database.execute("update rows set number = number + 1")
        numbers = [number for (number,) in database.execute("select number from rows")]
        if command != "begin":
            database.execute("commit")
        yield numbers


def use_lmdb(path):
    database, keys = lmdb.open(path), [b"%d" % row for row in range(ROWS)]
    for command in map(str.strip, sys.stdin):
        writes = command != "read"
        transaction = database.begin(write=writes)
        numbers = [int(transaction.get(key, b"0")) + writes for key in keys]
        for key, number in zip(keys, numbers, strict=True) if writes else ():
            transaction.put(key, (b"%d" % number).ljust(PADDING_BYTES))
        if command != "begin":
            transaction.commit()
        yield numbers


if __name__ == "__main__":
    _, kind, path = sys.argv
    for numbers in use_lmdb(path) if kind == "lmdb" else use_sqlite(path, kind):
        assert len(numbers) == ROWS
        print(*set(numbers), flush=True)  # noqa: T201
