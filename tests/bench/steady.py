"""Does a process grow under steady work on a constant amount of data?

    python tests/bench/steady.py [--minutes 60] [--samples FILE]

Three metaservers, three chunkservers and two permanent mounts run throughout. In each round, one
more mount comes and goes, in the next mode. All mounts create, overwrite, rename, remove and read
files, inline and in chunks, at a fixed pace. Snapshots are created and removed.

The first quarter is a warm-up. The table compares the last quarter with the second one, and the
exit code is 1 if a figure has grown. Only a run of about an hour has enough cycles for that.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, TextIO

import click
import msgspec
import tidefs.admin
from measuring import MIB, cpu_ns, median
from tidefs.client.mount.status_file import log_name
from tidefs.deploy.local_cluster import cluster_file
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.tests.live_cluster import LiveCluster, temporary_stage

ROUND_S = 60
STEPS_PER_ROUND = 90
STEPS_PER_SAMPLE = 10
STEPS_PER_SNAPSHOT = 30
SNAPSHOTS = 3
CACHE_MIB = 64
FILES_PER_DIRECTORY = 12
INLINE_BYTES, CHUNKED_BYTES = 16_000, 150_000
PERMANENT_MODES = "strict", "coda"
VISITING_MODES = "nfs", "afs", "uncached", "coda", "strict"
VOLUMES = "even", "odd"
"""The rounds alternate between them. The trash purges an hourly directory only after its last
deletion, so a volume without a pause would fill its trash for the whole hour."""

METASERVER = {
    # The log is bounded by the two retained checkpoints, and is deleted in whole segments. With the
    # defaults, this load would complete no such cycle in an hour.
    "checkpoint_entries": 200,
    "log_segment": "8200 KiB",
    "trash": "10s",
    # At the default interval, the heartbeats would cost more CPU time than the work.
    "raft_heartbeat": "500ms",
    "election_timeout": "3s",
}
CHUNKSERVER = {"journal_segment": "5 MiB"}
"""A segment is deleted once all its chunks have had a checkpoint."""

AUDITED_SNAPSHOT = re.compile(rb"audit: .*: asks for (Create|Remove)OwnSnapshot\(")
"""docs/spec/access-control.md promises a line for each of this run's administrative requests."""


class Measure(NamedTuple):
    """How the samples of a quarter become one figure, and which rise of that figure is noise."""

    summary: Callable[[list[int]], float]
    noise: int


MEASURES = {
    "resident KiB": Measure(median, 2048),
    "anonymous KiB": Measure(median, 1024),
    "descriptors": Measure(median, 2),
    # Operation logs and journals fill and are cut again, so only their peaks are comparable.
    "data KiB": Measure(max, 2048),
    "messages KiB": Measure(max, 16),
}


class Process(NamedTuple):
    """A process that runs throughout, with its data directory and its file of log messages."""

    pid: int
    data: Path
    messages: Path

    def sample(self) -> dict[str, int]:
        status = Path(f"/proc/{self.pid}/status").read_text()
        memory = (int(re.search(rf"{key}:\s+(\d+)", status)[1]) for key in ("VmRSS", "RssAnon"))
        descriptors = len(os.listdir(f"/proc/{self.pid}/fd"))
        disk = allocated_kib(self.data), messages_kib(self.messages)
        return dict(zip(MEASURES, (*memory, descriptors, *disk), strict=True))


def messages_kib(path: Path) -> int:
    lines = path.read_bytes().splitlines(keepends=True)
    return sum(len(line) for line in lines if not AUDITED_SNAPSHOT.search(line)) // 1024


def allocated_kib(top: Path) -> int:
    blocks = 0
    for directory, _, names in os.walk(top):
        for name in ".", *names:
            with contextlib.suppress(FileNotFoundError):  # the process has just deleted it
                blocks += os.lstat(f"{directory}/{name}").st_blocks
    return blocks // 2


class Directory:
    """A constant number of files, which one mount at a time changes. Names are never reused."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._random = random.Random(path)
        self._names = (f"file-{number}" for number in itertools.count())
        self._contents: dict[str, bytes] = {}

    def fill(self, point: Path) -> None:
        (point / self.path).mkdir()
        for number in range(FILES_PER_DIRECTORY):
            size = INLINE_BYTES if number % 4 else CHUNKED_BYTES
            self._write(point, next(self._names), size, "xb")

    def change(self, point: Path) -> None:
        """Check one file, and overwrite it, replace it, or remove it and create another."""
        name = self._random.choice(list(self._contents))
        path, size = point / self.path / name, len(self._contents[name])
        assert path.read_bytes() == self._contents[name], path
        action = self._random.choice(("overwrite", "truncate", "replace", "remove"))
        if action in ("overwrite", "truncate"):
            self._write(point, name, size, "r+b" if action == "overwrite" else "wb")
            return
        new_name = next(self._names)
        self._write(point, new_name, size, "xb")
        if action == "replace":
            path.with_name(new_name).rename(path)
            self._contents[name] = self._contents.pop(new_name)
        else:
            path.unlink()
            del self._contents[name]

    def look(self, point: Path) -> None:
        """List the directory and read a file, as a mount whose view may be stale."""
        with contextlib.suppress(FileNotFoundError):
            self._random.choice(list((point / self.path).iterdir())).read_bytes()

    def _write(self, point: Path, name: str, size: int, mode: str) -> None:
        self._contents[name] = self._random.randbytes(size)
        with open(point / self.path / name, mode, 0) as file:
            file.write(self._contents[name])
            if self._random.random() < 0.5:
                os.fsync(file.fileno())


def start(top: Path) -> LiveCluster:
    shape = cluster_file.Shape(3, 3, 3, tcp=True)
    created, _ = open_or_create(make_directory(top / "cluster"), shape)
    file = msgspec.structs.replace(created.file, metaserver=METASERVER, chunkserver=CHUNKSERVER)
    cluster_file.write(created.directory, file)
    cluster = LiveCluster(created.directory)
    cluster.up()
    for volume in VOLUMES:
        tidefs.admin.create_volume(cluster.directory, volume, path=f"/{volume}")
    return cluster


def mount(cluster: LiveCluster, name: str, mode: str) -> Path:
    cache = cluster.directory.with_name(f"{name}.cache")
    cache.mkdir(exist_ok=True)
    return cluster.mount(name, "--mode", mode, "-o", f"cache={CACHE_MIB}MiB,cache_dir={cache}")


def fill_caches(points: list[Path]) -> None:
    """A data cache evicts only when it is full, which this load would take an hour to reach."""
    for number in range(CACHE_MIB):
        (points[0] / f"filler-{number}").write_bytes(os.urandom(MIB))
        for point in points:
            (point / f"filler-{number}").read_bytes()


def processes(cluster: LiveCluster) -> dict[str, Process]:
    top = cluster.directory
    found = {
        name: Process(pid, top / name / "data", top / name / "log")
        for name, pid in cluster.pids().items()
    }
    for mounted in cluster.status()["mounts"]:
        point = Path(mounted["mount_point"])
        messages = top / "mounts" / log_name(str(point))
        found[point.name] = Process(mounted["pid"], point.with_suffix(".cache"), messages)
    return found


def work(cluster: LiveCluster, points: list[Path]) -> Iterator[None]:
    """Take one step for each item, without an end."""
    directories = {
        volume: [Directory(f"{volume}/{owner}") for owner in (*PERMANENT_MODES, "visitor")]
        for volume in VOLUMES
    }
    for directory in itertools.chain(*directories.values()):
        directory.fill(points[0])
    snapshots: list[tuple[str, str]] = []
    chance = random.Random(0)
    for volume, mode in zip(itertools.cycle(VOLUMES), itertools.cycle(VISITING_MODES)):
        visitor = mount(cluster, "visitor", mode)
        writers = itertools.cycle(zip([*points, visitor], directories[volume], strict=True))
        for step, (point, directory) in enumerate(itertools.islice(writers, STEPS_PER_ROUND)):
            directory.change(point)
            if step % 4 == 0:
                chance.choice(directories[volume]).look(point)
            if step % STEPS_PER_SNAPSHOT == 0:
                snapshots.append((f"/{volume}", f"at-{time.time_ns()}"))
                tidefs.admin.create_snapshot(cluster.directory, *snapshots[-1])
                for path in (points[0] / volume / ".snapshots" / snapshots[-1][1]).glob("coda/*"):
                    path.read_bytes()
                if len(snapshots) > SNAPSHOTS:
                    tidefs.admin.remove_snapshot(cluster.directory, *snapshots.pop(0), yes=True)
            yield
        cluster.umount(visitor)


def run(cluster: LiveCluster, minutes: float, record: TextIO) -> list[dict]:
    points = [mount(cluster, mode, mode) for mode in PERMANENT_MODES]
    fill_caches(points)
    watched, samples = processes(cluster), []
    began = time.monotonic()
    for step, _ in enumerate(work(cluster, points)):
        elapsed_s = time.monotonic() - began
        if step % STEPS_PER_SAMPLE == 0:
            samples.append({name: process.sample() for name, process in watched.items()})
            record.write(json.dumps({"seconds": round(elapsed_s), **samples[-1]}) + "\n")
        if step % STEPS_PER_ROUND == STEPS_PER_ROUND - 1:
            status = cluster.status()
            used_s = sum(cpu_ns(process.pid) for process in watched.values()) / 1e9
            totals = "inodes", "chunks", "sessions", "trash_bytes", "snapshot_bytes", "problems"
            facts = ", ".join(f"{key} {status[key]}" for key in totals)
            click.echo(f"{elapsed_s:.0f} s: CPU {used_s:.0f} s, {facts}")
        if elapsed_s >= minutes * 60:
            break
        time.sleep(max(0, (step + 1) * ROUND_S / STEPS_PER_ROUND - elapsed_s))
    return samples


def judge(samples: list[dict]) -> bool:
    """Print each figure for each quarter, and return whether none has grown."""
    click.echo("| process | figure | 1st | 2nd | 3rd | 4th | |\n|---|---|---:|---:|---:|---:|---|")
    bounds = [len(samples) * quarter // 4 for quarter in range(5)]
    is_steady = True
    for name, (label, measure) in itertools.product(samples[0], MEASURES.items()):
        values = [sample[name][label] for sample in samples]
        figures = [measure.summary(values[start:end]) for start, end in itertools.pairwise(bounds)]
        has_grown = figures[3] > figures[1] + measure.noise
        is_steady &= not has_grown
        cells = " | ".join(f"{figure:,}" for figure in figures)
        click.echo(f"| {name} | {label} | {cells} | {'GROWS' if has_grown else ''} |")
    return is_steady


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--samples", default=os.devnull, help="gets a line of JSON for each sample")
    asked = parser.parse_args()
    with open(asked.samples, "w", 1) as record, temporary_stage() as top:
        return 0 if judge(run(start(top), asked.minutes, record)) else 1


if __name__ == "__main__":
    sys.exit(main())
