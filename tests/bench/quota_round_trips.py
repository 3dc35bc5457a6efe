"""The round trips for unpacking an archive in volumes, relative to the root volume.

    python tests/bench/quota_round_trips.py [ARCHIVE] [--mode strict --mode afs --mode coda]

Starts a cluster on this machine (one metaserver, one chunkserver). Each unpacking has a new mount,
whose requests to all servers are counted. The default archive is a part of Python's library;
`pip download --no-deps --no-binary :all: django` fetches a larger one. The exit code is 1 if a
volume takes more than 1.2 times the round trips of the root volume.
"""

import argparse
import json
import os
import sys
from pathlib import Path

from tidefs.tests.bench.archive import library_archive
from tidefs.tests.campaign.stage import Stage, stage, tidefs, unpack

RATIO_MAX = 1.2
LIMITS = ("--files", "1000000")
VOLUMES = {"plain": "no quota", "limited": "a quota", "owned": "quotas of volume, user and group"}


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("archive", nargs="?", type=Path)
    parser.add_argument("--mode", action="append", choices=["strict", "afs", "coda"])
    options = parser.parse_args()
    archive = options.archive or library_archive()
    sys.stdout.write("| mode | volume | round trips | ratio |\n|---|---|---:|---:|\n")
    worst = 0.0
    with stage(1, 1) as cluster:
        _create_volumes(cluster)
        for mode in options.mode or ["strict", "afs", "coda"]:
            base = _round_trips(cluster, mode, "", archive)
            sys.stdout.write(f"| {mode} | root | {base:,} | |\n")
            for volume, what in VOLUMES.items():
                count = _round_trips(cluster, mode, volume, archive)
                worst = max(worst, count / base)
                sys.stdout.write(f"| {mode} | {what} | {count:,} | {count / base:.2f} |\n")
                sys.stdout.flush()
    sys.exit(worst > RATIO_MAX)


def _create_volumes(cluster: Stage) -> None:
    tidefs("volume", "create", cluster.cluster, "plain")
    for name in ("limited", "owned"):
        tidefs("volume", "create", cluster.cluster, name, "--quota", "1GiB", *LIMITS)
    for owner in (("--user", str(os.getuid())), ("--group", str(os.getgid()))):
        tidefs("quota", "set", cluster.cluster, "owned", *owner, "--bytes", "1GiB", *LIMITS)


def _round_trips(cluster: Stage, mode: str, volume: str, archive: Path) -> int:
    """Count the round trips to unpack the archive and make the tree durable."""
    point = cluster.mount(f"{mode}-{volume}", "--mode", mode)
    target = point / volume / mode
    target.mkdir()
    before = _total(point)
    unpack(archive, target)
    directory = os.open(target, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)
    count = _total(point) - before
    cluster.umount(point)
    return count


def _total(point: Path) -> int:
    counts: dict[str, int] = json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]
    return sum(counts.values())


if __name__ == "__main__":
    main()
