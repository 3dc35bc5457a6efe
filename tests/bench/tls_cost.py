"""The cost of TLS: a mount over Unix sockets, and one over TCP with TLS.

    python tests/bench/tls_cost.py [--rounds 5] [--quick]

Starts two clusters on this machine (one metaserver, one chunkserver), and measures them
alternately; needs root. The second client is enrolled with a token, so it uses only TCP.
Prints a Markdown table: the median of the rounds for each cluster, and the median ratio of
their speeds; 0.50 means half as fast with TLS. The client is remounted before the stat and read
cases, so its cache is cold. The servers' caches are warm.
"""

import argparse
import os
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from tidefs.tests.bench.measuring import MIB, read_mib_per_s
from tidefs.tests.live_cluster import LiveCluster, temporary_cluster

APPEND_BYTES = 512


class Sizes(NamedTuple):
    """The workload size of each case."""

    file_mib: int = 128
    files: int = 2_000
    appends: int = 300


QUICK = Sizes(file_mib=16, files=200, appends=30)


class Laptop:
    """A mount of one cluster."""

    def __init__(self, cluster: LiveCluster, source: str) -> None:
        self._cluster = cluster
        self.point = cluster.directory.parent / "laptop"
        self.point.mkdir()
        self._identity = f"XDG_CONFIG_HOME={cluster.directory.parent}"
        self._mount(source)
        self._source = source.rpartition("@")[2]

    def _mount(self, source: str) -> None:
        self._cluster.call("mount", source, self.point, wrapper=("env", self._identity))

    def forget(self) -> None:
        """Remount, to empty the client's caches."""
        self._cluster.umount(self.point)
        self._mount(self._source)


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="a smoke test: small sizes, one round")
    options = parser.parse_args()
    sizes, rounds = (QUICK, 1) if options.quick else (Sizes(), options.rounds)
    with temporary_cluster() as plain, temporary_cluster() as closed:
        said = closed.call("access", "add", closed.directory, "laptop", "--trusted").stdout
        found = re.search(r"tidefs mount (\S+@\S+)", said)
        assert found, said
        laptops = [Laptop(plain, str(plain.directory)), Laptop(closed, found[1])]
        speeds = [
            [_measure(laptop, number, sizes) for laptop in laptops] for number in range(rounds)
        ]
    _table(speeds)


def _measure(laptop: Laptop, number: int, sizes: Sizes) -> dict[str, float]:
    """The speed of each case, by its name and unit."""
    top = laptop.point / str(number)
    top.mkdir()
    paths = [f"{top}/{index}" for index in range(sizes.files)]
    write_s = _seconds(_write, top, sizes.file_mib)
    create_s = _seconds(_create, paths)
    append_s = _seconds(_append, top, sizes.appends)
    laptop.forget()
    stat_s = _seconds(_stat, paths)
    return {
        "write a file, fsync | MiB/s": sizes.file_mib / write_s,
        "read the file | MiB/s": read_mib_per_s(top / "file"),
        "create empty files | ops/s": sizes.files / create_s,
        "stat the files | ops/s": sizes.files / stat_s,
        f"append {APPEND_BYTES} bytes, fsync | ops/s": sizes.appends / append_s,
    }


def _seconds(work: Callable[..., None], *arguments: object) -> float:
    began = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - began


def _write(top: Path, count_mib: int) -> None:
    noise = os.urandom(MIB)
    with (top / "file").open("xb", buffering=0) as file:
        for _ in range(count_mib):
            file.write(noise)
        os.fsync(file.fileno())


def _create(paths: Iterable[str]) -> None:
    for path in paths:
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY))


def _stat(paths: Iterable[str]) -> None:
    for path in paths:
        os.stat(path)


def _append(top: Path, count: int) -> None:
    with (top / "log").open("ab", buffering=0) as log:
        for _ in range(count):
            log.write(bytes(APPEND_BYTES))
            os.fsync(log.fileno())


def _table(speeds: list[list[dict[str, float]]]) -> None:
    """Print the table. ``speeds`` has the results without and with TLS for each round."""
    sys.stdout.write("| case | unit | Unix sockets | TLS | ratio |\n|---|---|---:|---:|---:|\n")
    for name in speeds[0][0]:
        pairs = [(plain[name], closed[name]) for plain, closed in speeds]
        plain, closed = (statistics.median(series) for series in zip(*pairs, strict=True))
        ratio = statistics.median(closed / plain for plain, closed in pairs)
        sys.stdout.write(f"| {name} | {plain:,.0f} | {closed:,.0f} | {ratio:.2f} |\n")


if __name__ == "__main__":
    main()
