"""Distinguishes a slow start from a stalled one, by the work that the kernel has accounted."""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ..limits import START_PROGRESS_CPU_MS
from .proc_stat import stat_fields


class Work(NamedTuple):
    """The processor time of a process, and the bytes that it has read from disks."""

    cpu_ms: int = 0
    read_bytes: int = 0


def work_of(pid: int) -> Work:
    """The counters of proc_pid_stat(5) and proc_pid_io(5); 0 for those that cannot be read."""
    ticks = sum(map(int, stat_fields(f"/proc/{pid}")[11:13]))
    read_bytes = 0
    with suppress(OSError):
        for line in Path(f"/proc/{pid}/io").read_bytes().splitlines():
            if line.startswith(b"read_bytes:"):
                read_bytes = int(line.split()[1])
    return Work(ticks * 1000 // os.sysconf("SC_CLK_TCK"), read_bytes)


class StartProgress:
    """The progress of one starting process."""

    def __init__(self, pid: int, now_ms: int = 0) -> None:
        self._pid = pid
        self._work = Work()
        self._advanced_ms = now_ms

    def has_advanced(self) -> bool:
        """Whether the process has made progress since the last call that said so."""
        work = work_of(self._pid)
        before = self._work
        has_computed = work.cpu_ms - before.cpu_ms >= START_PROGRESS_CPU_MS
        if has_computed or work.read_bytes > before.read_bytes:
            self._work = work
            return True
        return False

    def stalled_ms(self, now_ms: int) -> int:
        """The time since this method last saw progress."""
        if self.has_advanced():
            self._advanced_ms = now_ms
        return now_ms - self._advanced_ms
