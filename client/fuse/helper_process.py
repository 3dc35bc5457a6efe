"""Makes system calls on the client's own mount from a helper process.

A thread cannot be killed while it waits for a reply that its own process has begun to handle (the
"simple deadlock" of the kernel's Documentation/filesystems/fuse.rst). After kill -9 such a client
would never exit, nor would any process that accesses the mount. A separate process is released when
the client exits, since the kernel then aborts the connection.

This file is also the helper's program, so it imports nothing from TideFS.
"""

import ctypes
import errno
import os
import subprocess
import sys
from collections.abc import Iterable

MNT_DETACH = 2  # umount2(2)
ERRNO_AT = 100
"""The helper exits with this number plus the errno, or with a lower status if it could not run."""


def look(point: str) -> None:
    """Call stat(2). Like the other calls in this module, it blocks and raises OSError.

    The helper stays in this process group, which autofs may require of a new mount.
    """
    _run_helper("look", point, runs_setsid=False)


def look_up(point: str, paths: Iterable[bytes]) -> None:
    """Call lstat(2) for each of the paths below a mount point, even after an error."""
    _run_helper("look up", point, paths=b"\0".join(paths))


def sync(point: str) -> None:
    """Call syncfs(2), which makes the kernel write back the pages of mappings."""
    _run_helper("sync", point)


def unmount(point: str, *, lazy: bool) -> None:
    """Call umount2(2), as root. With ``lazy``, a busy mount ends when its last user does."""
    _run_helper("detach" if lazy else "unmount", point)


def _run_helper(call: str, point: str, *, runs_setsid: bool = True, paths: bytes = b"") -> None:
    program = [sys.executable, "-I", "-S", __file__, call, point]
    try:
        # After setsid(2), a second Ctrl-C reaches only the client.
        code = subprocess.run(
            program,
            input=paths,
            check=False,
            stderr=subprocess.DEVNULL,
            start_new_session=runs_setsid,
        ).returncode
    except OSError:
        code = -1
    if code >= ERRNO_AT:
        raise OSError(code - ERRNO_AT, os.strerror(code - ERRNO_AT), point)
    if code:  # the helper cannot run, for instance because Python was removed
        _do(call, point, paths)


def _do(call: str, point: str, paths: bytes) -> None:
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
        _do(sys.argv[1], sys.argv[2], sys.stdin.buffer.read())
    except OSError as error:
        sys.exit(ERRNO_AT + (error.errno or 0))
