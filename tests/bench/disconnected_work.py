"""Offline workloads, and the cost of their reintegration.

The columns are those of Kistler and Satyanarayanan (1992, table 1).
"""

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tidefs.tests.bench.archive import library_archive
from tidefs.tests.bench.disconnected_mount import Mount, run, unpack

HEADINGS = "workload", "log", "elapsed s", "reintegration s", "records", "MiB", "round trips"


class Size(NamedTuple):
    """The size of a workload. ``archive`` contains a source tree."""

    archive: Path
    is_quick: bool


def untar(directory: Path, size: Size) -> None:
    """Unpack a source tree."""
    unpack(size.archive, directory)


def git(directory: Path, size: Size) -> None:
    """Some commits, a branch that is merged, and a repack."""
    untar(directory, size._replace(archive=library_archive(quick=True)))

    def do(*words: str) -> None:
        run("git", "-c", "user.name=n", "-c", "user.email=e", *words, cwd=directory)

    do("init", "-q", "-b", "main")
    for commit in range(5 if size.is_quick else 20):
        for path in sorted(directory.rglob("*.py"))[commit::10]:
            path.write_text(path.read_text() + f"# {commit}\n")
        do("add", "-A")
        do("commit", "-q", "-m", f"{commit}")
    do("checkout", "-q", "-b", "other", "HEAD~2")
    (directory / "new").write_text("new\n")
    do("add", "-A")
    do("commit", "-q", "-m", "new")
    do("checkout", "-q", "main")
    do("merge", "-q", "-m", "merge", "other")
    do("gc", "-q")


def build(directory: Path, size: Size) -> None:
    """Simulate the file operations of a compiler in three clean builds."""
    count = 30 if size.is_quick else 200
    for _ in range(3):
        objects = directory / "objects"
        objects.mkdir()
        for number in range(count):
            assembly = objects / f"{number}.s"
            assembly.write_bytes(b"s" * 20_000)
            (objects / f"{number}.o.tmp").write_bytes(b"o" * 8_000)
            (objects / f"{number}.o.tmp").rename(objects / f"{number}.o")
            assembly.unlink()
        (directory / "program.new").write_bytes(b"p" * 8_000 * count)
        (directory / "program.new").rename(directory / "program")
        for path in objects.iterdir():
            path.unlink()
        objects.rmdir()


WORKLOADS: dict[str, Callable[[Path, Size], None]] = {"untar": untar, "git": git, "build": build}


def row(mount: Mount, name: str, size: Size) -> list[str]:
    """Measure an offline workload and its reintegration."""
    directory = Path(tempfile.mkdtemp(dir=mount.point))
    mount.disconnect()
    began = time.perf_counter()
    WORKLOADS[name](directory, size)
    elapsed_s = time.perf_counter() - began
    status, bytes_before, trips_before = mount.disconnect(), mount.bytes, mount.round_trips
    back_s = mount.reconnect()
    sent_mib = (mount.bytes - bytes_before) / (1 << 20)
    trips = mount.round_trips - trips_before
    figures = f"{elapsed_s:.1f}", f"{back_s:.1f}", f"{status['changes']:,}"
    return [*figures, f"{sent_mib:.1f}", f"{trips:,}"]
