"""Relates the thread that sent a FUSE request to processes, their ancestors and their files."""

import ctypes
import errno
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from .callers import directory_of, processes_directory

_tgkill = getattr(ctypes.CDLL(None, use_errno=True), "tgkill", None)


def is_thread_of(thread: int, process: int) -> bool:
    """tgkill(2) with signal 0 sends nothing, and fails with ESRCH unless the process has the
    thread. It cannot be used after a takeover from another pid namespace."""
    if thread == process or not (thread and process):
        return thread == process
    if _tgkill is None or processes_directory() != "/proc":
        return Path(f"{directory_of(process)}/task/{thread}").exists()
    return _tgkill(process, thread, 0) == 0 or ctypes.get_errno() != errno.ESRCH


def exists(thread: int) -> bool:
    """Whether a thread is known not to have ended."""
    return os.access(directory_of(thread), os.F_OK)


def has_inherited(thread: int, opener: int) -> bool:
    """Whether the thread that opened a file, ``opener``, is still running, and ``thread`` belongs
    to another process, such as a child (fork(2)).

    The kernel writes the pages of a mapping without identifying the process. In a mode where a
    close publishes the writes of the closing process, those pages are attributed to the process
    that opened the file. An exiting child therefore publishes no unfinished data.
    """
    if thread == opener or not (thread and opener):
        return False
    return exists(opener) and not Path(f"{directory_of(thread)}/task/{opener}").exists()


def lineage(thread: int) -> Iterator[int]:
    """The process of a thread and then its ancestors, as far as they can be inspected."""
    with suppress(OSError):
        while thread:
            status = Path(f"{directory_of(thread)}/status").read_bytes()
            process, thread = map(int, re.findall(rb"\n(?:Tgid|PPid):\s*(\d+)", status))
            yield process


def has_open(thread: int, st_ino: int) -> bool | None:
    """Whether a thread has a descriptor of a file with this number; None if that is unknown. Unlike
    stat(2) of the descriptors, reading fdinfo sends no request to this mount."""
    numbers: list[bytes] = []
    try:
        for descriptor in Path(f"{directory_of(thread)}/fdinfo").iterdir():
            with suppress(FileNotFoundError):
                numbers += re.findall(rb"\nino:\s*(\d+)", descriptor.read_bytes())
    except OSError:
        return None
    return b"%d" % st_ino in numbers if numbers else None
