"""Work in a hoarded tree, alternately connected and offline.

A ratio above 1 means that the work is faster offline.
"""

import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tidefs.tests.bench.disconnected_mount import TIDEFS, Mount, run, unpack

HEADINGS = "hoarded tree", "connected s", "disconnected s", "ratio"


def edit(top: Path) -> None:
    """Replace some files, as an editor does."""
    for path in sorted(top.rglob("*.py"))[::20]:
        new = path.with_suffix(".new")
        new.write_bytes(path.read_bytes())
        new.rename(path)


def create(top: Path) -> None:
    """Create small files, and remove them."""
    directory = top / "created"
    directory.mkdir()
    for number in range(200):
        (directory / f"{number}").write_bytes(b"small")
    run("rm", "-r", directory)


WARM: dict[str, Callable[[Path], object]] = {
    "stat all files": lambda top: run("find", top, "-newer", top),
    "read all files": lambda top: run("find", top, "-type", "f", "-exec", "cksum", "{}", "+"),
    "edit 5 % of the files": edit,
    "create and remove 200 files": create,
}
"""Everyday operations in a tree that is already cached."""


def rows(mount: Mount, archive: Path, rounds: int) -> Iterator[list[str]]:
    """Yield the seconds connected and offline (median of the rounds), and their ratio."""
    top = mount.point / "tree"
    top.mkdir()
    mount.disconnect()  # unpacking is faster offline
    unpack(archive, top)
    mount.reconnect()
    run(*TIDEFS, "hoard", "add", top, "--recursive")
    run(*TIDEFS, "hoard", "walk", mount.point)
    took: dict[tuple[str, bool], list[float]] = {}
    for _ in range(rounds):
        for connected in (True, False):
            if not connected:
                mount.disconnect()
            for name, work in WARM.items():
                work(top) if name.endswith("all files") else None  # warm the kernel's cache
                began = time.perf_counter()
                work(top)
                took.setdefault((name, connected), []).append(time.perf_counter() - began)
        mount.reconnect()
    found = {
        name: [statistics.median(took[name, connected]) for connected in (True, False)]
        for name in WARM
    }
    found["total"] = [sum(seconds) for seconds in zip(*found.values(), strict=True)]
    for name, (there, here) in found.items():
        yield [name, f"{there:.2f}", f"{here:.2f}", f"{there / here:.2f}"]
