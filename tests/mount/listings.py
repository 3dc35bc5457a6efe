"""Fills directories, and lists them with Python or through a stream of the C library."""

import ctypes
import os
from contextlib import contextmanager

ENTRIES = 1_100


def make_files(directory, count=ENTRIES):
    names = {f"file-{at}" for at in range(count)}
    for name in names:
        os.close(os.open(directory / name, os.O_CREAT))
    return names


def listed(directory):
    """Return the set of names in a directory, asserting that none is listed twice."""
    found = os.listdir(directory)
    names = set(found)
    assert len(found) == len(names)
    return names


LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.opendir.restype = LIBC.readdir.restype = ctypes.c_void_p
LIBC.telldir.restype = ctypes.c_long
LIBC.seekdir.argtypes = [ctypes.c_void_p, ctypes.c_long]
for function in (LIBC.readdir, LIBC.telldir, LIBC.rewinddir, LIBC.closedir):
    function.argtypes = [ctypes.c_void_p]
NAME_AT = 19
"""The offset of the name in a struct dirent of 64-bit Linux."""


@contextmanager
def stream(directory):
    """Open a C directory stream, which os.scandir() does not expose."""
    opened = LIBC.opendir(os.fsencode(directory))
    assert opened, os.strerror(ctypes.get_errno())
    yield opened
    LIBC.closedir(opened)


def read(opened):
    """Return the next name other than "." and "..", or None at the end."""
    name = "."
    while name in (".", ".."):
        entry = LIBC.readdir(opened)
        name = None if entry is None else os.fsdecode(ctypes.string_at(entry + NAME_AT))
    return name
