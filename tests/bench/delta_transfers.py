"""The network traffic for edits of a large file, and the time relative to release 0.2.

    python tests/bench/delta_transfers.py [--mib 200] [--mode coda]

Runs as root in its own network namespace, with one metaserver, one chunkserver, and two mounts that
use TCP. The traffic includes both directions of the loopback interface, with headers. The mounts of
release 0.2 transfer whole files. The exit code is 1 if a small edit takes more than 2 MiB in either
direction.
"""

import argparse
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tidefs.fs.limits import KIB, MIB
from tidefs.tests.campaign.stage import Stage, stage, tidefs
from tidefs.tests.conftest import call
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.released.source import unpack

EDIT_MAX_BYTES = 2 * MIB
SEALED = "TIDEFS_BENCH_SEALED"


class Cost(NamedTuple):
    """The cost of a save, or of the next read on the other mount."""

    bytes: int
    seconds: float
    cpu_ticks: int
    """The total for the servers, the mounts and this script."""


class Case(NamedTuple):
    """``save`` writes ``contents`` to the files below a mount point."""

    name: str
    is_edit: bool
    save: Callable[[Path], None]
    contents: dict[str, bytes]


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--mib", type=int, default=200)
    parser.add_argument("--mode", choices=["afs", "coda"], default="coda")
    options = parser.parse_args()
    if SEALED not in os.environ:
        command = ["unshare", "--net", sys.executable, *sys.argv]
        sys.exit(subprocess.run(command, env={**os.environ, SEALED: "1"}, check=False).returncode)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with stage(1, 1) as cluster:
        tidefs("access", "enable", cluster.cluster, "--address", "127.0.0.1")
        delta = _costs(cluster, None, options)
        tidefs("down", cluster.cluster)
        call("up", cluster.cluster, release=unpack("0.4"))  # the last to accept mounts of 0.2
        whole = _costs(cluster, unpack("0.2"), options)
    sys.stdout.write("| case | sent | fetched | time: save | read | CPU: save | read |\n")
    sys.stdout.write("|---|---:|---:|---:|---:|---:|---:|\n")
    for (name, is_edit), costs in delta.items():
        cells = [f"{cost.bytes / MIB:.2f} MiB" for cost in costs]
        pairs = list(zip(costs, whole[name, is_edit], strict=True))
        cells += [f"{ours.seconds / theirs.seconds:.2f}" for ours, theirs in pairs]
        cells += [f"{ours.cpu_ticks / max(1, theirs.cpu_ticks):.2f}" for ours, theirs in pairs]
        sys.stdout.write(f"| {name} | {' | '.join(cells)} |\n")
    edits = [cost for (_, is_edit), costs in delta.items() if is_edit for cost in costs]
    sys.exit(max(cost.bytes for cost in edits) > EDIT_MAX_BYTES)


def _costs(
    cluster: Stage, release: Path | None, options: argparse.Namespace
) -> dict[tuple[str, bool], tuple[Cost, Cost]]:
    name = "whole" if release else "delta"
    writer, reader = (Laptop(cluster.directory, f"{name}-{role}") for role in ("writer", "reader"))
    for laptop in (writer, reader):
        said = tidefs("access", "add", cluster.cluster, laptop.name)
        laptop.mount(release, re.findall(r"tidefs mount (\S+)", said)[0], "--mode", options.mode)
        cluster.mounts.append(laptop.point)
    (writer.point / name).mkdir()
    found = {}
    for case in _cases(options.mib * MIB, can_disconnect=options.mode == "coda"):
        saving = _cost(partial(_save, case, writer.point / name))
        reading = _cost(partial(_read, case, reader.point / name))
        found[case.name, case.is_edit] = saving, reading
    for laptop in (writer, reader):
        cluster.umount(laptop.point)
    return found


def _cases(size: int, *, can_disconnect: bool) -> Iterator[Case]:
    numbers = random.Random(1)

    def new(name: str, contents: dict[str, bytes]) -> Case:
        return Case(name, False, partial(_write, contents), contents)

    def fresh() -> bytes:
        return b"".join(numbers.randbytes(MIB) for _ in range(size // MIB))

    yield new("500 new files of 20 KiB", {f"s{n}": numbers.randbytes(20 * KIB) for n in range(500)})
    yield new("50 new files of 2 MiB", {f"m{n}": numbers.randbytes(2 * MIB) for n in range(50)})
    yield new("a new large file", {"file": fresh()})
    content = fresh()
    yield new("all its bytes replaced", {"file": content})
    at = size // 2
    content = content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]
    save = partial(_overwrite, at, content[at : at + 1])
    yield Case("one byte changed", True, save, {"file": content})
    saves: list[tuple[str, Callable[[bytes, Path], None]]] = [("rename", _by_rename)]
    if can_disconnect:
        saves += [
            ("rename, offline", partial(_offline, _by_rename)),
            ("as vim, offline", partial(_offline, _as_vim)),
        ]
    for name, how in saves:
        content = content[: size // 7] + numbers.randbytes(100) + content[size // 7 :]
        yield Case(f"100 bytes inserted: {name}", True, partial(how, content), {"file": content})


def _write(contents: dict[str, bytes], directory: Path) -> None:
    for name, content in contents.items():
        (directory / name).write_bytes(content)


def _overwrite(offset: int, data: bytes, directory: Path) -> None:
    with (directory / "file").open("r+b") as file:
        file.seek(offset)
        file.write(data)


def _by_rename(content: bytes, directory: Path) -> None:
    (directory / ".file.new").write_bytes(content)
    (directory / ".file.new").rename(directory / "file")


def _as_vim(content: bytes, directory: Path) -> None:
    (directory / "file").rename(directory / "file~")
    (directory / "file").write_bytes(content)
    (directory / "file~").unlink()


def _offline(save: Callable[[bytes, Path], None], content: bytes, directory: Path) -> None:
    os.listdir(directory)
    tidefs("disconnect", directory.parent)
    save(content, directory)
    tidefs("reconnect", directory.parent)


def _save(case: Case, directory: Path) -> None:
    case.save(directory)
    descriptor = os.open(directory, os.O_RDONLY)
    os.fsync(descriptor)  # flushes the write-back log
    os.close(descriptor)


def _read(case: Case, directory: Path) -> None:
    for name, content in case.contents.items():
        if (directory / name).read_bytes() != content:
            sys.exit(f"{case.name}: {name} has different contents on the second mount")


def _cost(work: Callable[[], None]) -> Cost:
    before, ticks, start = _loopback_bytes(), _cpu_ticks(), time.monotonic()
    work()
    return Cost(_loopback_bytes() - before, time.monotonic() - start, _cpu_ticks() - ticks)


def _cpu_ticks() -> int:
    """utime and stime (proc_pid_stat(5)) of all processes in this network namespace."""
    ours, total = os.readlink("/proc/self/ns/net"), 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "ns/net") == ours:
                fields = (process / "stat").read_text().rpartition(")")[2].split()
                total += int(fields[11]) + int(fields[12])
    return total


def _loopback_bytes() -> int:
    return int(re.findall(r"lo:\s*(\d+)", Path("/proc/net/dev").read_text())[0])


if __name__ == "__main__":
    main()
