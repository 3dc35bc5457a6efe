"""Finds the inotify watches on one file system (proc_pid_fdinfo(5)).

The kernel does not tell a file system about a watch, so all processes are inspected. A process that
has used no CPU time since the last scan cannot have added a watch, and costs one system call.
"""

import os
import re
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from ..fuse.attach import process_ids

_INOTIFY = "anon_inode:inotify"
_MINOR_BITS = 20
"""``sdev`` is the kernel's own dev_t (include/linux/kdev_t.h)."""
_HANDLE = struct.Struct("=II")
"""A FUSE file handle begins with the upper and lower half of the node (fs/fuse/inode.c,
``fuse_encode_fh``)."""
_CPUCLOCK_SCHED = 2
"""include/linux/posix-timers_types.h"""


class Scan(NamedTuple):
    """The watched nodes, and the CPU time that the scan took."""

    nodes: set[int]
    cost_s: float


class WatchScanner:
    """Scans for the watches on the file system with the device ``major:minor``."""

    def __init__(self, device: str) -> None:
        major, minor = map(int, device.split(":"))
        self._line = re.compile(
            rb" ino:([0-9a-f]+) sdev:%x (?:[^\n]* f_handle:([0-9a-f]{16}))?"
            % (major << _MINOR_BITS | minor)
        )
        self._processes: dict[int, tuple[int, tuple[int, ...]]] = {}
        """The CPU time and the watched nodes of each process, at the last scan."""

    def scan(self) -> Scan:
        """Inspect all processes. Call it in a thread: /proc may wait for a process that waits for
        the mount."""
        began_s = time.thread_time()
        own = os.getpid()
        before = self._processes
        processes = {}
        nodes = set[int]()
        for pid in process_ids():
            try:  # the clock id of clock_getcpuclockid(3)
                used_ns = time.clock_gettime_ns(~pid << 3 | _CPUCLOCK_SCHED)
            except OSError:
                continue
            known = before.get(pid)
            if known is None or known[0] != used_ns:
                known = used_ns, () if pid == own else tuple(self._watched_by(pid))
            processes[pid] = known
            nodes.update(known[1])
        self._processes = processes
        return Scan(nodes, time.thread_time() - began_s)

    def _watched_by(self, pid: int) -> Iterator[int]:
        for descriptor in _inotify_descriptors(pid):
            try:
                with open(f"/proc/{pid}/fdinfo/{descriptor}", "rb") as info:
                    text = info.read()
            except OSError:
                continue
            for st_ino, handle in self._line.findall(text):
                if handle:
                    upper, lower = _HANDLE.unpack(bytes.fromhex(handle.decode()))
                    yield upper << 32 | lower
                else:  # a kernel without CONFIG_EXPORTFS; most nodes equal their st_ino
                    yield int(st_ino, 16)


def _inotify_descriptors(pid: int) -> list[str]:
    """Empty if the process has exited, or belongs to another user."""
    found = []
    with suppress(OSError):
        directory = os.open(f"/proc/{pid}/fd", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            for name in os.listdir(directory):
                try:
                    if os.readlink(name, dir_fd=directory) == _INOTIFY:
                        found.append(name)
                except PermissionError:
                    break
                except OSError:
                    continue
        finally:
            os.close(directory)
    return found
