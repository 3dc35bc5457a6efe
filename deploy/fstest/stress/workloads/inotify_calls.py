"""inotify(7), which the ``os`` module does not offer."""

import ctypes
import os
import struct
from enum import IntFlag
from pathlib import Path
from typing import NamedTuple

_libc = ctypes.CDLL(None, use_errno=True)
_EVENT = struct.Struct("=iIII")
"""struct inotify_event: wd, mask, cookie, len; then the name."""
_READ_BYTES = 64 << 10


class Mask(IntFlag):
    """IN_* of <sys/inotify.h>."""

    MODIFY = 0x2
    ATTRIB = 0x4
    CLOSE_WRITE = 0x8
    MOVED_FROM = 0x40
    MOVED_TO = 0x80
    CREATE = 0x100
    DELETE = 0x200
    DELETE_SELF = 0x400
    MOVE_SELF = 0x800
    UNMOUNT = 0x2000
    Q_OVERFLOW = 0x4000
    IGNORED = 0x8000
    ISDIR = 0x4000_0000


_CHANGES = 0xFCE
"""MODIFY to MOVE_SELF."""


class Notification(NamedTuple):
    """One event. ``name`` is empty for the watched inode itself."""

    watch: int
    mask: Mask
    cookie: int
    name: str


class Inotify:
    """One inotify instance, which reports all changes. The caller must close it."""

    def __init__(self) -> None:
        self.descriptor = _checked(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))

    def add(self, path: Path) -> int:
        """Watch a file or directory. Returns the number of the watch."""
        return _checked(_libc.inotify_add_watch(self.descriptor, os.fsencode(path), _CHANGES))

    def read(self) -> list[Notification]:
        """The pending events."""
        found: list[Notification] = []
        while True:
            try:
                data = os.read(self.descriptor, _READ_BYTES)
            except BlockingIOError:
                return found
            at = 0
            while at < len(data):
                watch, mask, cookie, length = _EVENT.unpack_from(data, at)
                at += _EVENT.size + length
                name = os.fsdecode(data[at - length : at].rstrip(b"\0"))
                found.append(Notification(watch, Mask(mask), cookie, name))

    def close(self) -> None:
        """Remove all watches."""
        os.close(self.descriptor)


def _checked(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
