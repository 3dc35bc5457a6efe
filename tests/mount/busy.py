"""A program that uses files continuously and verifies all data. test_upgrade.py runs it.

    python busy.py DIRECTORY NAME

Instances with other names may share the directory: each writes its own files, and reads the files
of all instances. The program prints a line after each round. At the end of its standard input, it
finishes the round and exits. Exit code 0 means that no call failed and all data was correct.
"""

import os
import random
import select
import sys
from pathlib import Path

FILES = 12
"""The number of files of each instance, which replaces them in turn."""
SIZES = (100, 70_000, 300_000)
"""Inline data, data in one piece, and data in several pieces."""


def content(name, number):
    """Return the data that ``name`` writes in a round. The first line determines the rest."""
    size = SIZES[number % len(SIZES)]
    return b"%s %d\n" % (name.encode(), number) + random.Random(f"{name}{number}").randbytes(size)


def check(path):
    """Verify the data of a file, and return the round in which it was written."""
    found = path.read_bytes()
    name, number = found.partition(b"\n")[0].split()
    assert found == content(name.decode(), int(number)), f"{path} is damaged"
    return int(number)


def lines(count):
    """Return the contents of a journal after ``count`` rounds."""
    return b"".join(b"round %d\n" % number for number in range(count))


def all_is_there(directory, name, rounds):
    """Return whether a directory has the files of ``name`` as of ``rounds`` rounds."""
    written = {check(directory / f"{name}.{number}") for number in range(min(rounds, FILES))}
    journal = (directory / f"{name}.journal").read_bytes()
    return written == set(range(max(0, rounds - FILES), rounds)) and journal == lines(rounds)


def is_over():
    """Whether the standard input has ended."""
    return bool(select.select([sys.stdin], [], [], 0)[0])


def main(directory, name):
    """Run rounds until the standard input ends."""
    seen = {}
    number = 0
    with (directory / f"{name}.journal").open("w+b", buffering=0) as journal:
        while not is_over():
            unfinished = directory / f"{name}.new"
            with unfinished.open("wb") as file:
                file.write(content(name, number))
                file.flush()
                os.fsync(file.fileno())
            unfinished.rename(directory / f"{name}.{number % FILES}")
            for path in directory.glob(f"*.{number % FILES}"):
                found = check(path)
                assert found >= seen.get(path, 0), f"{path} is an older one than before"
                seen[path] = found
            assert check(directory / f"{name}.{number % FILES}") == number

            journal.write(b"round %d\n" % number)
            os.fsync(journal.fileno())
            number += 1
            assert os.pread(journal.fileno(), 1 << 20, 0) == lines(number), "the journal is damaged"
            sys.stdout.write(f"{number}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
