"""Measurements that several benchmarks take."""

import os
import time
from collections.abc import Sequence
from pathlib import Path

MIB = 1 << 20


def cpu_ns(pid: int) -> int:
    """The CPU time of all live threads of a process, in ns (proc(5), schedstat)."""
    return sum(
        int((task / "schedstat").read_text().split()[0])
        for task in Path(f"/proc/{pid}/task").iterdir()
    )


def forget_pages(path: Path) -> None:
    """Drop a file from the kernel's page cache."""
    descriptor = os.open(path, os.O_RDONLY)
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(descriptor)


def read_mib_per_s(path: Path) -> float:
    """Read a whole file, 1 MiB at a time, with a cold page cache."""
    forget_pages(path)
    buffer = memoryview(bytearray(MIB))
    with open(path, "rb", 0) as file:
        began = time.perf_counter()
        total = 0
        while count := file.readinto(buffer):
            total += count
        return total / MIB / (time.perf_counter() - began)


def median(values: Sequence[float]) -> float:
    """The upper median."""
    return sorted(values)[len(values) // 2]
