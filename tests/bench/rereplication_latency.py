"""Application latency during re-replication: a rack fails, and servers are added and drained.

    python tests/bench/rereplication_latency.py

Uses a real mount of a cluster with six chunkservers in three racks. One program writes, syncs,
reads and verifies every byte; the table shows the latency of its calls in each phase. Concurrently,
fio(1) writes and verifies, and an archive is unpacked and compared.
"""

import argparse
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tidefs.tests.deploy.background_work import Repeated, fio, unpacking
from tidefs.tests.deploy.racks import Racks
from tidefs.tests.deploy.verifying_writer import Call, VerifyingWriter

TIDEFS = [sys.executable, "-m", "tidefs.deploy"]
QUIET_S = 20


def tidefs(*arguments: object, check: bool = True) -> "subprocess.CompletedProcess[str]":
    """Run a command."""
    words = [*TIDEFS, *map(str, arguments)]
    return subprocess.run(words, check=check, capture_output=True, text=True)


def until(condition: Callable[[], bool]) -> None:
    """Poll until the condition holds."""
    while not condition():
        threading.Event().wait(1)


def percentile(calls: list[Call], part: float) -> float:
    """A latency percentile, in milliseconds."""
    return sorted(call.took_s for call in calls)[int(len(calls) * part)] * 1000


def phases(racks: Racks) -> list[tuple[str, Callable[[], None]]]:
    """The phases, in order. Each phase ends when the replica placement has settled."""

    def rack_off() -> None:
        racks.switch_off("b")
        until(lambda: racks.have_three_copies_without("b"))

    def rack_on() -> None:
        before = set(racks.copies())  # the workload creates new chunks continuously
        racks.switch_on()
        until(lambda: racks.are_apart(before))

    def added() -> None:
        tidefs("chunkserver", "add", racks.directory, "--label", "rack=d")
        until(lambda: racks.chunks_on("chunk-7") > 0)
        until(lambda: not any("moved" in note for note in racks.status()["notes"]))

    return [
        ("quiet", lambda: threading.Event().wait(QUIET_S) and None),
        ("a rack fails", rack_off),
        ("the rack returns", rack_on),
        ("a server is added", added),
        (
            "a server is drained",
            lambda: tidefs("chunkserver", "drain", racks.directory, "chunk-1") and None,
        ),
    ]


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
        point, racks = Path(name) / "mnt", Racks(Path(name) / "cluster", tidefs)
        point.mkdir()
        try:
            racks.build("aabbcc", capacity="2GiB")
            tidefs("mount", racks.directory, point)
            measure(racks, point)
        finally:
            tidefs("umount", point, check=False)
            tidefs("down", racks.directory, "--force", check=False)
    return 0


def measure(racks: Racks, point: Path) -> None:
    """Print a row for each phase."""
    writer = VerifyingWriter(point / "verified")
    writer.prepare()
    programs = [writer, Repeated(fio(point)), Repeated(unpacking(point.parent, point))]
    for program in programs:
        program.start()
    kinds = ["write", "fsync", "read", "create", "stat", "unlink"]
    sys.stdout.write(f"| p99, ms | s | {' | '.join(kinds)} | all | longest |\n")
    sys.stdout.write("|---|" + "---:|" * (len(kinds) + 3) + "\n")
    for name, happen in phases(racks):
        began = time.monotonic()
        happen()
        calls = [call for call in list(writer.calls) if call.at_s >= began]
        each = [percentile([call for call in calls if call.kind == kind], 0.99) for kind in kinds]
        each += [percentile(calls, 0.99), percentile(calls, 1 - 1 / len(calls))]
        cells = " | ".join(f"{ms:.1f}" for ms in each)
        sys.stdout.write(f"| {name} | {time.monotonic() - began:.0f} | {cells} |\n")
        sys.stdout.flush()
    for program in programs:
        program.stop()
        if program.failure:
            raise SystemExit(f"an application saw {program.failure}")
    until(racks.are_apart)


if __name__ == "__main__":
    sys.exit(main())
