"""Compare the Python API with a mount, on one cluster and in one run.

    python tests/bench/api.py [--rounds 5] [--mib 512] [--replicas 1] [--stream-gib 10]

Starts its own cluster, and needs /dev/fuse. Prints Markdown tables:

- Sequential writes (with fsync) and reads in blocks of 1 MiB: the median of the rounds, and the
  median of each round's ratio to the faster mount. One client writes a file and another reads it,
  so no client's cache has the data. The chunk files are in the page cache for all readers.
- The peak resident memory of a process that writes one large file and reads it back. Each block is
  distinct, and is verified.

``--rounds 0`` and ``--stream-gib 0`` omit a table. The exit code is 1 if a target is missed.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO, NamedTuple

import tidefs

MIB = 1 << 20
RATIO_MIN = 0.8
PEAK_MAX_MIB = 300
MOUNTS = ("strict", "nfs")


class Way(NamedTuple):
    """A way to reach the files, with two clients."""

    create: Callable[[str], IO[bytes]]
    sync: Callable[[IO[bytes]], None]
    open: Callable[[str], IO[bytes]]


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--mib", type=int, default=512, help="the file size of a round")
    parser.add_argument("--replicas", type=int, default=1)
    parser.add_argument("--stream-gib", type=float, default=10)
    parser.add_argument("--stream-to", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.stream_to:
        sys.exit(not _stream(options.stream_to, round(options.stream_gib * 1024)))
    # The measured process must not import the harness.
    from tidefs.tests.live_cluster import temporary_cluster  # noqa: PLC0415

    with temporary_cluster(options.replicas, options.replicas) as cluster:
        is_met = not options.rounds or _compare(cluster, options.rounds, options.mib)
        if options.stream_gib:
            child = [sys.executable, __file__, f"--stream-gib={options.stream_gib}"]
            is_met &= not subprocess.call([*child, f"--stream-to={cluster.directory}"])
    sys.exit(not is_met)


def _through_mounts(writer: Path, reader: Path) -> Way:
    def sync(file: IO[bytes]) -> None:
        file.flush()
        os.fsync(file.fileno())

    return Way(lambda name: open(writer / name, "wb"), sync, lambda name: open(reader / name, "rb"))


def _compare(cluster, rounds: int, mib: int) -> bool:
    ways = {
        f"mount, {mode}": _through_mounts(
            *(cluster.mount(f"{mode}-{end}", "--mode", mode) for end in ("writer", "reader"))
        )
        for mode in MOUNTS
    }
    with ExitStack() as stack:
        writer, reader = (stack.enter_context(tidefs.connect(cluster.directory)) for _ in range(2))
        ways["API"] = Way(
            lambda name: writer.open(name, "wb"), writer.fsync, lambda name: reader.open(name, "rb")
        )
        found = {name: [] for name in ways}
        for number in range(rounds):
            names = list(ways)
            for name in names[number % len(names) :] + names[: number % len(names)]:
                found[name].append(_measure(ways[name], f"file-{number}", mib))
                writer.remove(f"file-{number}")
                rates = "write {:.0f}, read {:.0f} MiB/s".format(*found[name][-1])
                sys.stderr.write(f"round {number + 1}, {name}: {rates}\n")
    sys.stdout.write(f"| MiB/s | {' | '.join(ways)} | API / faster mount | target |\n")
    sys.stdout.write("|---|" + "---:|" * (len(ways) + 2) + "\n")
    is_met = True
    for index, case in enumerate(("sequential write and fsync", "sequential read")):
        *mounts, api = rates = [
            [figures[index] for figures in results] for results in found.values()
        ]
        ratios = sorted(own / max(others) for own, *others in zip(api, *mounts, strict=True))
        cells = " | ".join(f"{sorted(series)[rounds // 2]:,.0f}" for series in rates)
        spread = f"{ratios[rounds // 2]:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        sys.stdout.write(f"| {case} | {cells} | {spread} | {RATIO_MIN} |\n")
        is_met &= ratios[rounds // 2] >= RATIO_MIN
    sys.stdout.flush()
    return is_met


def _measure(way: Way, name: str, mib: int) -> tuple[float, float]:
    """The MiB per second of writing and of reading, from the open to the close."""
    block, buffer = os.urandom(MIB), bytearray(MIB)
    began = time.perf_counter()
    with way.create(name) as file:
        for _ in range(mib):
            file.write(block)
        way.sync(file)
    written, total = time.perf_counter(), 0
    with way.open(name) as file:
        while count := file.readinto(buffer):
            total += count
    ended = time.perf_counter()
    if total != mib * MIB or buffer != block:
        raise SystemExit(f"{name} was read back wrongly")
    return mib / (written - began), mib / (ended - written)


def _blocks(noise: bytes, mib: int) -> Iterator[bytes]:
    return (number.to_bytes(8) + noise for number in range(mib))


def _stream(source: str, mib: int) -> bool:
    noise = os.urandom(MIB - 8)
    with tidefs.connect(source) as fs:
        began = time.perf_counter()
        fs.put("stream", _blocks(noise, mib))
        written, peak_of_write = time.perf_counter(), _peak_mib()
        with fs.open("stream", "rb") as file:
            if any(file.read(MIB) != block for block in _blocks(noise, mib)) or file.read(1):
                raise SystemExit("the file was read back wrongly")
        ended = time.perf_counter()
        fs.remove("stream")
    sys.stdout.write(
        f"\n| {mib / 1024:g} GiB | MiB/s | peak memory, MiB | target |\n|---|---:|---:|---:|\n"
        f"| write | {mib / (written - began):,.0f} | {peak_of_write} | {PEAK_MAX_MIB} |\n"
        f"| read | {mib / (ended - written):,.0f} | {_peak_mib()} | {PEAK_MAX_MIB} |\n"
    )
    return _peak_mib() < PEAK_MAX_MIB


def _peak_mib() -> int:
    """VmHWM of proc(5). ``ru_maxrss`` would include the parent's memory before the exec."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024


if __name__ == "__main__":
    main()
