"""Accesses a mount that may be stuck, with a time limit, and explains why it does not answer.

A call on a mount waits while its servers are down or its process is stopped. Once the process has
read the request, not even SIGKILL ends that wait (fs/fuse/dev.c, ``request_wait_answer``), and a
thread in it would keep the command from exiting. So a helper process makes the call.
"""

import os
import shlex
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING

from ...fs.errors import Code, TideError
from ...fs.imports import on_demand
from ...fs.limits import DIAGNOSIS_TIMEOUT_MS
from ..fuse.mountinfo import Mount, first_mount_on, mount_at
from . import status_file

if TYPE_CHECKING:
    from ...fs.process import python_command
else:
    python_command = on_demand("...fs.process.python_command", __package__)

KILLED_WAIT_S = 0.2
_PROBED_XATTR = "user.tidefs.mode"
_READ_XATTR = """
import os, sys
path = os.fsencode(sys.argv[1])
try:
    while len(path) > 4_000 and (cut := path.rfind(b"/", 0, 4_000)) > 2:  # near PATH_MAX
        os.chdir(path[:cut])
        path = b"." + path[cut:]
    sys.stdout.buffer.write(b"0 " + os.getxattr(path, sys.argv[2]))
except OSError as error:
    sys.stdout.buffer.write(b"%d " % error.errno)
"""


class StuckMountError(TideError):
    """A call on ``mount`` has not returned in time."""

    def __init__(self, path: str, mount: Mount) -> None:
        super().__init__(
            Code.TIMED_OUT,
            f"{path} does not answer within {DIAGNOSIS_TIMEOUT_MS / 1000:g} s: {cause_of(mount)}",
        )
        self.mount = mount


def cause_of(mount: Mount) -> str:
    """What the status file shows of a mount that does not answer, and the remedy."""
    status = status_file.status_of(mount)
    point = shlex.quote(mount.point)
    if status is not None and status_file.is_stopped(status.pid):
        return status_file.describe_stopped(status)
    waiting = "may be waiting for its servers"
    if status is not None and (status.unwritten_bytes or status.waits_for):
        what = status_file.waiting_for(status.unwritten_bytes, status.waits_for)
        waiting = f"is waiting for {what}"
    return f"the mount on {mount.point} {waiting}; see `tidefs status {point}`"


def read_xattr(path: str, name: str) -> bytes:
    """Like ``os.getxattr``, but a signal ends the wait. Raises StuckMountError."""
    mount = first_mount_on(path)
    if mount is None:
        return os.getxattr(path, name)
    command = python_command.python_command()
    helper = subprocess.Popen(
        [*command.words, "-c", _READ_XATTR, path, name],
        env=command.environment,
        pass_fds=command.descriptors,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,  # a helper that stays must not hold the caller's pipes
    )
    try:
        output, _ = helper.communicate(timeout=DIAGNOSIS_TIMEOUT_MS / 1000)
    except subprocess.TimeoutExpired:
        raise StuckMountError(path, mount) from None
    finally:
        helper.kill()
        with suppress(subprocess.TimeoutExpired):
            helper.communicate(timeout=KILLED_WAIT_S)
    number, _, value = output.partition(b" ")
    if helper.returncode:
        raise OSError(0, f"the helper process has ended with status {helper.returncode}", path)
    if int(number):
        raise OSError(int(number), os.strerror(int(number)), path)
    return value


def check_answers(path: str) -> None:
    """Raise StuckMountError if resolving a path would hang in a TideFS mount. A mount point is
    found in the mount table, without an access."""
    if (mount := first_mount_on(path)) is not None and mount != mount_at(os.path.abspath(path)):
        with suppress(OSError):  # an error is an answer
            read_xattr(path, _PROBED_XATTR)


def mount_point_or_answering(path: str) -> str:
    """``path``, or the mount point above it if resolving the path would hang there."""
    try:
        check_answers(path)
    except StuckMountError as stuck:
        if stuck.mount != first_mount_on(os.path.abspath(path)):  # the path only passes through it
            raise
        return stuck.mount.point
    return path
