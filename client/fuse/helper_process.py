"""Makes system calls on the client's own mount from a helper process.

A thread cannot be killed while it waits for a reply that its own process has begun to handle (the
"simple deadlock" of the kernel's Documentation/filesystems/fuse.rst). After kill -9 such a client
would never exit, nor would any process that accesses the mount. A separate process is released when
the client exits, since the kernel then aborts the connection.
"""

import os
import subprocess
from collections.abc import Iterable

from ...fs.process.python_command import python_command
from . import helper_program
from .helper_program import ERRNO_AT


def look(point: str) -> None:
    """Call stat(2). Like the other calls in this module, it blocks and raises OSError.

    The helper stays in this process group, which autofs may require of a new mount.
    """
    _run_helper("look", point, runs_setsid=False)


def look_up(point: str, paths: Iterable[bytes]) -> None:
    """Call lstat(2) for each of the paths below a mount point, even after an error."""
    _run_helper("look up", point, paths=b"\0".join(paths))


def sync(point: str) -> None:
    """Call syncfs(2), which starts the write-back of the pages of mappings."""
    _run_helper("sync", point)


def unmount(point: str, *, lazy: bool) -> None:
    """Call umount2(2), as root. With ``lazy``, a busy mount ends when its last user does."""
    _run_helper("detach" if lazy else "unmount", point)


def _run_helper(call: str, point: str, *, runs_setsid: bool = True, paths: bytes = b"") -> None:
    command = python_command(helper_program.__file__)
    try:
        # After setsid(2), a second Ctrl-C reaches only the client.
        code = subprocess.run(
            [*command.words, call, point],
            env=command.environment,
            pass_fds=command.descriptors,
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
        helper_program.perform(call, point, paths)
