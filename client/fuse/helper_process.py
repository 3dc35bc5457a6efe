"""System calls on our own mount, made by another process.

A thread cannot be killed while it waits for a reply that its own process has begun to give (the
"simple deadlock" of the kernel's Documentation/filesystems/fuse.rst). After kill -9 such a client
would never end, and neither would any process that accesses the mount. Another process that waits
is released when the client has ended, since the kernel aborts the connection then.

This file is also the program of that process, so it imports nothing of TideFS.
"""

import ctypes
import os
import subprocess
import sys

MNT_DETACH = 2  # umount2(2)
ERRNO_AT = 100
"""The program exits with this number plus the errno, or with a smaller one if it could not run."""


def look(point: str) -> None:
    """stat(2). Like the other calls here it blocks, and raises OSError."""
    _ask("look", point)


def sync(point: str) -> None:
    """syncfs(2): the kernel writes back the pages of mappings."""
    _ask("sync", point)


def unmount(point: str, *, lazy: bool) -> None:
    """umount2(2), for root. ``lazy``: also when it is in use; it ends with its last user."""
    _ask("detach" if lazy else "unmount", point)


def _ask(call: str, point: str) -> None:
    program = [sys.executable, "-I", "-S", __file__, call, point]
    try:
        # In a session of its own, so that a second Ctrl-C reaches only the client.
        code = subprocess.run(
            program, check=False, stderr=subprocess.DEVNULL, start_new_session=True
        ).returncode
    except OSError:
        code = -1
    if code >= ERRNO_AT:
        raise OSError(code - ERRNO_AT, os.strerror(code - ERRNO_AT), point)
    if code:  # it cannot run, for instance because Python was removed
        _do(call, point)


def _do(call: str, point: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if call == "look":
        os.stat(point)
    elif call == "sync":
        directory = os.open(point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            _check(libc.syncfs(directory), point)
        finally:
            os.close(directory)
    else:
        flags = MNT_DETACH if call == "detach" else 0
        _check(libc.umount2(os.fsencode(point), flags), point)


def _check(outcome: int, point: str) -> None:
    if outcome:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), point)


if __name__ == "__main__":
    try:
        _do(*sys.argv[1:])
    except OSError as error:
        sys.exit(ERRNO_AT + (error.errno or 0))
