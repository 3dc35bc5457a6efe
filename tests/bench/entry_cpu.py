"""The CPU time of three metaservers per synced append, relative to the last release.

    python tests/bench/entry_cpu.py [ROUNDS] [WRITES]

The two clusters take turns, so that a change of the machine's speed affects both.
"""

import os
import statistics
import sys
import tempfile
from pathlib import Path

from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.bench.cpu_per_operation import cpu_s
from tidefs.tests.conftest import LiveCluster, clear
from tidefs.tests.released.source import LAST_RELEASE, unpack


def milliseconds(cluster, point, writes):
    running = open_cluster(cluster.directory).running()
    pids = [pid for name, pid in running.items() if name.startswith("meta")]
    with (point / "file").open("wb", 0) as file:
        before = cpu_s(pids)
        for _ in range(writes):
            file.write(bytes(4096))
            os.fsync(file.fileno())
        return (cpu_s(pids) - before) / writes * 1000


def main(rounds=5, writes=1_000):
    with tempfile.TemporaryDirectory() as name:
        stage, sites, ratios = Path(name), [], []
        try:
            for label, release in ("new", None), ("old", unpack(LAST_RELEASE)):
                (stage / label).mkdir()
                cluster = LiveCluster(stage / label / "cluster", release)
                cluster.up("--metaservers", 3, "--chunkservers", 3, "--replicas", 3)
                sites.append((cluster, cluster.mount()))
            for _ in range(rounds):
                new, old = (milliseconds(*site, writes) for site in sites)
                ratios.append(new / old)
                sys.stdout.write(f"{new:.2f} ms; release {LAST_RELEASE}: {old:.2f} ms\n")
        finally:
            clear(stage)
    sys.stdout.write(f"median ratio: {statistics.median(ratios):.2f}\n")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
