"""The cost of offline work and of reconnection, as Markdown tables.

    tests/bench/disconnected.py [--quick] [--only untar,git,build,warm,return]
        [--tarball FILE] [--away SECONDS]

- ``untar``, ``git``, ``build``: offline workloads and their reintegration, each with and without
  optimisation of the offline log.
- ``warm``: work in a hoarded tree, alternately connected and offline.
- ``return``: the round trips of mounts that reconnect after a partition of SECONDS.

Starts clusters on this machine, in a temporary directory, and mounts them as root.
"""

import argparse
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tidefs.tests.bench import disconnected_absence, disconnected_warm, disconnected_work
from tidefs.tests.bench.archive import library_archive
from tidefs.tests.bench.disconnected_mount import TIDEFS, mounted, run
from tidefs.tests.bench.disconnected_work import WORKLOADS, Size


def tell(*cells: str) -> None:
    """Print a table row."""
    sys.stdout.write(f"| {' | '.join(cells)} |\n")
    sys.stdout.flush()


def begin(headings: tuple[str, ...], texts: int = 1) -> None:
    """Print the header of a table with ``texts`` text columns followed by numeric columns."""
    sys.stdout.write("\n")
    tell(*headings)
    tell(*["---"] * texts, *["---:"] * (len(headings) - texts))


@contextmanager
def cluster(directory: Path) -> Iterator[Path]:
    """Run a cluster with three replicas."""
    run(*TIDEFS, "up", directory)
    try:
        yield directory
    finally:
        run(*TIDEFS, "down", directory)


def measure(asked: argparse.Namespace, top: Path) -> None:
    """Run the selected parts."""
    archive = asked.tarball or library_archive(quick=asked.quick)
    if names := [name for name in WORKLOADS if name in asked.only]:
        begin(disconnected_work.HEADINGS, 2)
        with cluster(top / "work") as source:
            for name in names:
                for kind in ("whole", "optimised"):
                    place, optimises = top / f"{name}-{kind}", kind == "optimised"
                    with mounted(source, place, optimises=optimises) as mount:
                        size = Size(archive, asked.quick)
                        tell(name, kind, *disconnected_work.row(mount, name, size))
    if "warm" in asked.only:
        begin(disconnected_warm.HEADINGS)
        with cluster(top / "warm") as source, mounted(source, top / "hoarded") as mount:
            for row in disconnected_warm.rows(mount, archive, rounds=3):
                tell(*row)
    if "return" in asked.only:
        begin(disconnected_absence.HEADINGS)
        count = 1_000 if asked.quick else 10_000
        for row in disconnected_absence.rows(top / "return", count, asked.away):
            tell(*row)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="small workloads: a smoke test")
    parser.add_argument("--only", default="untar,git,build,warm,return", help="the parts to run")
    parser.add_argument(
        "--tarball",
        type=Path,
        metavar="FILE",
        help="a source tree (default: Python's library)",
    )
    parser.add_argument("--away", type=float, default=10, metavar="SECONDS")
    asked = parser.parse_args()
    asked.only = asked.only.split(",")
    if unknown := set(asked.only) - {*WORKLOADS, "warm", "return"}:
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as top:
        measure(asked, Path(top))


if __name__ == "__main__":
    main()
