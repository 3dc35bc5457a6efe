"""Measures the pause of a takeover, by the number of inodes that the kernel knows.

python tests/bench/takeover_pause.py [FILES]
"""

import contextlib
import fcntl
import os
import re
import statistics
import sys
from pathlib import Path

from tidefs.tests.live_cluster import SCRIPT_TIMEOUT_S, LiveCluster, temporary_stage

TAKEOVERS = 5
OPEN_FILES = 100


def median_pause_ms(cluster: LiveCluster, point: Path) -> float:
    told = (
        cluster.call("mount", "--takeover", cluster.directory, point).stdout
        for _ in range(TAKEOVERS)
    )
    return statistics.median(int(re.findall(r"(\d+) ms", text)[0]) for text in told)


def measure(top: Path, mode: str, files: int) -> None:
    cluster = LiveCluster(top / "cluster", timeout_s=SCRIPT_TIMEOUT_S)
    point = cluster.mount(mode, "--mode", mode, f"-ocache_dir={top}/cache")
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.umount, point)
        for number in range(OPEN_FILES):
            fcntl.lockf(stack.enter_context((point / f"open{number}").open("w")), fcntl.LOCK_EX)
        few_ms = median_pause_ms(cluster, point)
        if not (point / "many").exists():
            (point / "many").mkdir()
            for number in range(files):
                os.mknod(point / "many" / str(number))
        assert len(os.listdir(point / "many")) == files
        many_ms = median_pause_ms(cluster, point)
    sys.stdout.write(
        f"{mode}: {few_ms} ms with {OPEN_FILES} locked files, {many_ms} ms with {files:,} more\n"
    )


def main() -> None:
    with temporary_stage() as directory:
        for mode in ("strict", "nfs", "coda"):
            measure(directory, mode, int(sys.argv[1]) if sys.argv[1:] else 50_000)


if __name__ == "__main__":
    main()
