"""How long a snapshot of a large tree takes while an archive is unpacked in it.

    python tests/bench/snapshot_time.py [--files 100000] [--rounds 20]

Starts a cluster on this machine (one metaserver, three chunkservers, three replicas), and creates a
tree of small files. Snapshots are created alternately by the command and by the same code in this
process, which excludes Python's start-up time. Random changes are then attempted on the tree and on
the last snapshot, and every file of both is verified.
"""

import argparse
import contextlib
import errno
import itertools
import random
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from operator import methodcaller
from pathlib import Path

from tidefs.deploy.admin.snapshots import mounted as snapshots
from tidefs.deploy.fstest.bench.contents import expect
from tidefs.tests.bench.archive import library_archive
from tidefs.tests.campaign.stage import run, stage, tidefs

FILES_EACH = 100
CHANGES = 2_000
Tree = dict[str, str]
"""The content of each file."""


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=20)
    options = parser.parse_args()
    with stage(3, 3) as cluster:
        work = cluster.mount() / "work"
        tree = _grow(work / "tree", options.files)
        archive = library_archive(quick=options.files < 10_000)
        own, times = zip(*_snapshots(work, archive, options.rounds), strict=True)
        last = f"round-{options.rounds - 1}"
        changed = _change(
            work / "tree", work / ".snapshots" / last / "tree", tree, random.Random(1)
        )
        _compare(work / ".snapshots" / last / "tree", tree)
        _compare(work / "tree", changed)
        listing_s = _seconds("changes", work, "--since", last, "--files0")
        began = time.perf_counter()
        run("find", work, "-newer", work / ".snapshots" / last)
        walk_s = time.perf_counter() - began
        nothing_s = _seconds("--version")
    sys.stdout.write(
        "| command | median | longest |\n|---|---:|---:|\n"
        f"| a snapshot of {options.files:,} files, during an untar |"
        f" {statistics.median(own):.2f} s | {max(own):.2f} s |\n"
        "| the same by `tidefs snapshot create` |"
        f" {statistics.median(times):.2f} s | {max(times):.2f} s |\n"
        f"| `tidefs changes`, {CHANGES:,} changes | {listing_s:.2f} s | |\n"
        f"| `find -newer` | {walk_s:.2f} s | |\n"
        f"| `tidefs --version` | {nothing_s:.2f} s | |\n"
    )


def _grow(top: Path, count: int) -> Tree:
    made: Tree = {}
    for number in range(count):
        path = f"{number // FILES_EACH}/{number}"
        if number % FILES_EACH == 0:
            (top / path).parent.mkdir(parents=True)
        (top / path).write_text(path)
        made[path] = path
    return made


def _seconds(*arguments: object) -> float:
    began = time.perf_counter()
    tidefs(*arguments)
    return time.perf_counter() - began


def _create(work: Path, name: str) -> float:
    began = time.perf_counter()
    snapshots.create(snapshots.directory_at(work), name)
    return time.perf_counter() - began


def _snapshots(work: Path, archive: Path, rounds: int) -> list[tuple[float, float]]:
    """Create snapshots under load; return the seconds in this process and with the command."""
    with _unpacking(archive, work):
        return [
            (_create(work, f"own-{one}"), _seconds("snapshot", "create", work, f"round-{one}"))
            for one in range(rounds)
        ]


@contextlib.contextmanager
def _unpacking(archive: Path, work: Path) -> Iterator[None]:
    """Unpack the archive into ``work`` repeatedly, in the background."""
    begun, stop = threading.Event(), threading.Event()

    def unpack() -> None:
        for number in itertools.count():
            there = work / f"unpacked-{number}"
            there.mkdir()
            with subprocess.Popen(["tar", "-xf", archive, "-C", there]):
                begun.set()
            if stop.is_set():
                return

    thread = threading.Thread(target=unpack)
    thread.start()
    begun.wait()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def _change(top: Path, snapshot: Path, before: Tree, randomness: random.Random) -> Tree:
    """Write, remove and rename files, and check that the snapshot rejects each change."""
    now = dict(before)
    for number, path in enumerate(randomness.sample([*now], min(CHANGES, len(now)))):
        content, new = now.pop(path), f"moved-{number}"
        match randomness.randrange(3):
            case 0:
                _on_both(top, snapshot, path, methodcaller("write_text", f"changed {number}"))
                now[path] = f"changed {number}"
            case 1:
                _on_both(top, snapshot, path, Path.unlink)
            case _:
                _on_both(top, snapshot, path, methodcaller("rename", top / new))
                now[new] = content
    return now


def _on_both(top: Path, snapshot: Path, path: str, change: Callable[[Path], object]) -> None:
    refusal = 0
    try:
        change(snapshot / path)
    except OSError as error:
        refusal = error.errno
    expect(refusal, errno.EROFS, f"a change of {snapshot / path}")
    change(top / path)


def _compare(top: Path, wanted: Tree) -> None:
    found = {
        str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()
    }
    expect(found == wanted, True, f"the {len(wanted)} files below {top}")


if __name__ == "__main__":
    main()
