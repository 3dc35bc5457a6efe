"""Uses a directory in several threads, and verifies every result, until standard input ends.

    python takeover_workload.py DIRECTORY

For each line of input it waits until every thread has finished another round, and answers with
``ok``. The first error ends the process with a traceback.
"""

import fcntl
import mmap
import os
import sqlite3
import sys
import threading
import traceback
from itertools import count


def database():
    connection = sqlite3.connect("accounts.db", isolation_level=None)
    connection.execute("create table rounds(number integer primary key, data blob)")
    for number in count():
        connection.execute("insert into rounds values (?, randomblob(3000))", (number,))
        assert connection.execute("select count(*) from rounds").fetchone() == (number + 1,)
        yield


def blocks():
    file = os.open("blocks", os.O_RDWR | os.O_CREAT)
    model = bytearray()
    for number in count():
        at, data = min(len(model), number * 70_001 % 2_000_000), os.urandom(100_000)
        fcntl.lockf(file, fcntl.LOCK_EX)
        os.pwrite(file, data, at)
        model[at : at + len(data)] = data
        assert os.pread(file, len(model) + 1, 0) == model
        fcntl.lockf(file, fcntl.LOCK_UN)
        yield


def mapping():
    file = os.open("mapped", os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 1 << 16)
    pages = mmap.mmap(file, 1 << 16)
    for number in count():
        data = b"%16d" % number
        pages[:16] = data
        os.pwrite(file, data, 32)
        assert os.pread(file, 16, 0) == pages[32:48] == data
        yield


def names():
    os.mkdir("names")
    log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    for number in count(1):
        with open("names/new", "w") as file:
            file.write(str(number))
        os.rename("names/new", f"names/{number}")
        assert os.listdir("names") == [str(number)]
        with open(f"names/{number}") as file:
            assert file.read() == str(number)
        os.unlink(f"names/{number}")
        os.write(log, b"12345678")
        assert os.fstat(log).st_size == 8 * number
        yield


def run(work, advanced):
    try:
        for _ in work():
            advanced.set()
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def main():
    os.chdir(sys.argv[1])
    events = {work: threading.Event() for work in (database, blocks, mapping, names)}
    for work, advanced in events.items():
        threading.Thread(target=run, args=(work, advanced), daemon=True).start()
    for _ in sys.stdin:
        for advanced in events.values():
            advanced.clear()
        for advanced in events.values():
            advanced.wait()
        os.write(1, b"ok\n")
    os._exit(0)


if __name__ == "__main__":
    main()
