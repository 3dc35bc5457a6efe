"""Runs the user's remount command, and finds out whether the command has remounted anything.

The kernel reuses the id and the device number of a mount at once (proc_pid_mountinfo(5)), so equal
numbers prove nothing. An inotify watch receives IN_UNMOUNT, and does not make the mount busy.
"""

import ctypes
import os
import struct
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ....fs import local_paths
from ....fs.escapes import on_one_line
from ...terminal.exits import Exit, Failure

REMOUNT_TIMEOUT_S = 300
_IN_DELETE_SELF = 0x400
_IN_UNMOUNT = 0x2000
"""include/uapi/linux/inotify.h"""
_EVENT = struct.Struct("iIII")
"""inotify(7): the watch, the mask, a cookie, and the length of a name (0 for these events)."""


def remount(command: str, directory: Path) -> bool:
    """Run the command; return whether the directory is now in a new instance of its file system."""
    device = directory.stat().st_dev
    with _watched(directory) as was_unmounted:
        _run(command)
        if not local_paths.is_directory(directory):
            raise Failure(
                Exit.FAILURE,
                f"{directory} is missing after the remount command: the command must mount the same"
                " file system again, and wait until it is mounted",
            )
        # The old instance, and its device number, can live on in another mount namespace.
        return was_unmounted() or directory.stat().st_dev != device


@contextmanager
def _watched(directory: Path) -> Iterator[Callable[[], bool]]:
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor = _checked(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
    with open(descriptor, "rb", buffering=0) as events:

        def was_unmounted() -> bool:
            return any(event[1] & _IN_UNMOUNT for event in _EVENT.iter_unpack(events.read() or b""))

        _checked(libc.inotify_add_watch(descriptor, os.fsencode(directory), _IN_DELETE_SELF))
        yield was_unmounted


def _checked(result: int) -> int:
    if result < 0:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            f"cannot verify the remount (inotify: {os.strerror(ctypes.get_errno())}): raise the"
            " limits in /proc/sys/fs/inotify, or use --drop-caches",
        )
    return result


def _run(command: str) -> None:
    """Run the command in its own session, so that Ctrl-C cannot leave the file system unmounted."""
    with tempfile.TemporaryFile() as output:  # a daemon would keep a pipe open
        try:
            code = subprocess.call(
                ["sh", "-c", command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                timeout=REMOUNT_TIMEOUT_S,
            )
        except subprocess.TimeoutExpired:
            message = f"the remount command did not exit within {REMOUNT_TIMEOUT_S} s"
            raise Failure(Exit.FAILURE, f"{message}: it must mount in the background") from None
        output.seek(0)
        printed = on_one_line(output.read().decode(errors="replace").strip()) or "no output"
    if code != 0:
        raise Failure(Exit.FAILURE, f"the remount command failed with exit code {code}: {printed}")
