"""The ballast: a file that reserves space in a directory, so that its server can start, serve reads
and delete files after another program has filled the disk.

It shrinks in small steps and only on demand, because that program may take whatever is freed.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ..limits import KIB, MIB
from .disk import DiskSpace

BALLAST = ".tidefs-ballast"
BALLAST_BYTES = 4 * MIB
BALLAST_PARTS = 200
"""The ballast takes at most one part in this number of a small disk."""
STEP_BYTES = 256 * KIB


def shrink(directory: str) -> bool:
    """Free one step. Return False if the directory has no ballast left."""
    with suppress(OSError), _opened(directory, 0) as descriptor:
        size = os.fstat(descriptor).st_size
        os.ftruncate(descriptor, max(0, size - STEP_BYTES))
        return size > 0
    return False


def shrink_if_full(directory: str) -> None:
    """Free space for the small files that a start writes."""
    with suppress(OSError):
        if space_of(directory).free_bytes < STEP_BYTES // 2:
            shrink(directory)


def refill(directory: str) -> None:
    """Create or complete the ballast, if it fits outside the reserve."""
    with suppress(OSError):
        space = space_of(directory)
        size = min(BALLAST_BYTES, space.total_bytes // BALLAST_PARTS)
        if space.spare_bytes > size:
            with _opened(directory, os.O_CREAT) as descriptor:
                if os.fstat(descriptor).st_blocks * 512 < size:
                    os.posix_fallocate(descriptor, 0, size)


def space_of(directory: str) -> DiskSpace:
    """The space of the file system that holds a directory."""
    found = os.statvfs(directory)
    return DiskSpace(found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize)


@contextmanager
def _opened(directory: str, flags: int) -> Iterator[int]:
    descriptor = os.open(os.path.join(directory, BALLAST), os.O_RDWR | os.O_NOFOLLOW | flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
