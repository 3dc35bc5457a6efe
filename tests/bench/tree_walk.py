"""Measures what a tree walk saves if the kernel opens directories without a request. Needs root.

python tests/bench/tree_walk.py TREE...

Two mounts take turns on several copies of each tree. The figures are the CPU time of du(1), the
mount and the servers together. Three walks must fit into the time for which the kernel caches.
"""

import contextlib
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tidefs.fs.limits import SESSION_LEASE_MS

TIDEFS = [sys.executable, "-m", "tidefs.deploy"]
MOUNT = """
from tidefs.client.fuse import choice
from tidefs.deploy.cli import main
choice.can_inspect_all = lambda: {declines}
main()
"""
COPIES = 8


def run(*words: object) -> None:
    subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def mounted(top: Path, name: str) -> Iterator[int]:
    """Yields the process of the mount, which is ``with`` or ``without`` OPENDIR."""
    point, program = top / name, [sys.executable, "-c", MOUNT.format(declines=name == "without")]
    point.mkdir(exist_ok=True)
    with subprocess.Popen([*program, "mount", "--foreground", top / "cluster", point]) as process:
        try:
            while not point.is_mount():
                assert process.poll() is None
                time.sleep(0.1)
            time.sleep(2)  # the helper processes of the mount are starting
            yield process.pid
            requests = json.loads(os.getxattr(point, "user.tidefs.stats"))["operations"]
            assert ("opendir" in requests) == (name == "with")
        finally:
            process.terminate()


def cpu_ms(pids: list[int]) -> float:
    """The CPU time of these processes (clock_getcpuclockid(3)), and of the finished children."""
    children_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    return 1000 * (children_s + sum(time.clock_gettime(~pid << 3 | 2) for pid in pids))


def compare(top: Path, tree: str, pids: dict[str, list[int]]) -> None:
    times_ms = defaultdict(list)
    for walks, pause_ms in (("first", "second", "third"), 0), (("expired",), SESSION_LEASE_MS):
        time.sleep(pause_ms / 1000)
        for copy in range(COPIES):
            for name in sorted(pids, reverse=bool(copy % 2)):
                for walk in walks:
                    before_ms = cpu_ms(pids[name])
                    run("du", "-s", top / name / f"{tree}.{copy}")
                    times_ms[walk, name].append(cpu_ms(pids[name]) - before_ms)
    for (walk, name), found in sorted(times_ms.items()):
        sys.stdout.write(
            f"{tree}, {walk} walk, {name} OPENDIR:"
            f" {statistics.median(found):.1f} ms ({min(found):.0f} to {max(found):.0f})\n"
        )


def measure(top: Path, trees: list[Path]) -> None:
    servers = [*map(int, subprocess.check_output(["pgrep", "-f", top / "cluster"]).split())]
    with mounted(top, "without"):
        for tree in trees:
            for copy in range(COPIES):
                run("cp", "-r", "--attributes-only", tree, top / "without" / f"{tree.name}.{copy}")
    with mounted(top, "with") as first, mounted(top, "without") as second:
        for tree in trees:
            compare(top, tree.name, {"with": [first, *servers], "without": [second, *servers]})


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as directory:
        top = Path(directory)
        run(*TIDEFS, "up", top / "cluster", "--chunkservers", 1)
        try:
            measure(top, [*map(Path, sys.argv[1:])])
        finally:
            run(*TIDEFS, "down", top / "cluster")


if __name__ == "__main__":
    main()
