"""A program that uses files all the time, and checks every byte. test_upgrade.py runs it.

    python busy.py FOLDER NAME

Programs with other names may share the directory: each writes its own files, and reads those of
all. It prints a line after each round. When its standard input ends, it finishes the round and
ends. Exit code 0: no call has failed, and no byte was wrong.
"""

import os
import random
import select
import sys
from pathlib import Path

FILES = 12
"""Each has so many files, and replaces them in turn."""
SIZES = (100, 70_000, 300_000)
"""Within the inode, in one piece, and in several."""


def content(name, number):
    """What ``name`` writes in one round. It says by itself what it has to be."""
    size = SIZES[number % len(SIZES)]
    return b"%s %d\n" % (name.encode(), number) + random.Random(f"{name}{number}").randbytes(size)


def check(path):
    """The round in which a file was written, all of whose bytes must be right."""
    found = path.read_bytes()
    name, number = found.partition(b"\n")[0].split()
    assert found == content(name.decode(), int(number)), f"{path} is damaged"
    return int(number)


def lines(count):
    """What a journal has after so many rounds."""
    return b"".join(b"round %d\n" % number for number in range(count))


def all_is_there(directory, name, rounds):
    """Whether a directory has what ``name`` had after so many rounds."""
    written = {check(directory / f"{name}.{number}") for number in range(min(rounds, FILES))}
    journal = (directory / f"{name}.journal").read_bytes()
    return written == set(range(max(0, rounds - FILES), rounds)) and journal == lines(rounds)


def is_over():
    """Whether the standard input has ended."""
    return bool(select.select([sys.stdin], [], [], 0)[0])


def main(directory, name):
    """Work until it is over."""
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
