"""Helpers to run a program that serves a mount, and to measure I/O on that mount."""

import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tidefs.client.fuse import mountinfo
from tidefs.client.mount.process import set_read_ahead

MIB = 1 << 20


@contextlib.contextmanager
def served(*command: str | Path) -> Iterator[tuple[Path, int]]:
    """Run ``command``, which prints "ready" once mounted; yield the mount point and process id.

    The argument ``POINT`` is replaced by the mount point, which is unmounted on exit.
    """
    with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as directory:
        words = [directory if word == "POINT" else str(word) for word in command]
        process = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        try:
            if process.stdout.readline().strip() != "ready":
                raise SystemExit(f"{words} did not mount")
            mount = mountinfo.mount_at(directory)
            assert mount is not None
            set_read_ahead(mount.device, MIB)
            yield Path(directory), process.pid
        finally:
            subprocess.run(["umount", "-l", directory], check=False)
            process.wait(timeout=30)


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


def write_mib_per_s(path: Path, size_bytes: int) -> float:
    """Overwrite the first ``size_bytes`` of a file, 1 MiB at a time."""
    noise = os.urandom(MIB)
    descriptor = os.open(path, os.O_WRONLY)
    try:
        began = time.perf_counter()
        for offset in range(0, size_bytes, MIB):
            os.pwrite(descriptor, noise, offset)
        return size_bytes / MIB / (time.perf_counter() - began)
    finally:
        os.close(descriptor)


def median(values: Sequence[float]) -> float:
    """The upper median."""
    return sorted(values)[len(values) // 2]
