"""The data that the cases write, and its verification."""

import os
import random
from functools import cache
from pathlib import Path
from typing import BinaryIO

from ....fs.limits import MIB


class WrongAnswerError(Exception):
    """The data read differs from the data written."""


def expect(found: object, wanted: object, what: object) -> None:
    """Raise WrongAnswerError unless the values are equal."""
    if found != wanted:
        raise WrongAnswerError(f"{what}: not what was written")


@cache
def pool() -> bytes:
    """Reproducible pseudo-random bytes, which a file system cannot compress."""
    return random.Random(7).randbytes(4 * MIB)


def piece(number: int, length: int, offset: int = 0) -> bytes:
    """``length`` bytes from ``offset`` of the numbered piece. A piece has 2 MiB."""
    start = number * 769_231 % (2 * MIB) + offset
    return pool()[start : start + length]


def write_all(file: BinaryIO, data: bytes) -> None:
    """Write to an unbuffered file. After a short write, the next write raises the cause."""
    while data:
        data = data[file.write(data) :]


def write_new(path: Path, data: bytes, *, synced: bool = False) -> None:
    """Create a file with the data."""
    with open(path, "xb", buffering=0) as file:
        write_all(file, data)
        if synced:
            os.fsync(file.fileno())


def read_whole(path: Path) -> bytes:
    """Return the contents of a file."""
    with open(path, "rb", buffering=0) as file:
        return file.readall()
