"""The program of `helper_process.py`. It imports nothing from TideFS."""

import ctypes
import errno
import os
import sys

MNT_DETACH = 2  # umount2(2)
ERRNO_AT = 100
"""The helper exits with this number plus the errno, or with a lower status if it could not run."""


def perform(call: str, point: str, paths: bytes) -> None:
    """Make one call. Raises OSError."""
    libc = ctypes.CDLL(None, use_errno=True)
    if call == "look":
        os.stat(point)
    elif call == "look up":
        top = os.fsencode(point)
        found = [os.path.lexists(os.path.join(top, path)) for path in paths.split(b"\0")]
        if not all(found):
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), point)
    elif call == "sync":
        directory = os.open(point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            check(libc.syncfs(directory), point)
        finally:
            os.close(directory)
    else:
        flags = MNT_DETACH if call == "detach" else 0
        check(libc.umount2(os.fsencode(point), flags), point)


def check(outcome: int, point: str) -> None:
    """Raise OSError if a function of libc has failed."""
    if outcome:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), point)


if __name__ == "__main__":
    try:
        perform(sys.argv[1], sys.argv[2], sys.stdin.buffer.read())
    except OSError as error:
        sys.exit(ERRNO_AT + (error.errno or 0))
