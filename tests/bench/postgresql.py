"""PostgreSQL's benchmark, pgbench (TPC-B), with the database in each given directory.

    python tests/bench/postgresql.py DIRECTORY... [--seconds 20] [--clients 4] [--rounds 3]

Prints a Markdown table of durable transactions per second. The directories are measured
alternately, so that variations in machine speed affect all of them. PostgreSQL does not run as
root: if this script does, a user ``postgres`` must exist and have write access to the directories.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAMS = Path("/usr/lib/postgresql")
"""Where Debian has ``initdb`` and ``pg_ctl``, which are not on the PATH."""
SCALE = 10
"""160 MB: more than one chunk."""


def program(name: str) -> str:
    """The path of a PostgreSQL program: from the PATH, or else of the newest installed version."""
    found = shutil.which(name) or max(map(str, PROGRAMS.glob(f"*/bin/{name}")), default=None)
    return found or sys.exit(f"{name} is missing: install PostgreSQL first")


def run(name: str, *arguments: object) -> str:
    """Run a PostgreSQL program, and return its output."""
    command = [program(name), *map(str, arguments)]
    user = "postgres" if os.geteuid() == 0 else None
    done = subprocess.run(command, check=False, user=user, cwd="/", capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(command)}: {done.stderr or done.stdout}")
    return done.stdout


@contextmanager
def database(directory: Path) -> Iterator[str]:
    """Run a new database in ``directory``, and yield its socket directory."""
    with (
        tempfile.TemporaryDirectory(dir=directory) as below,
        tempfile.TemporaryDirectory(prefix="tidefs-bench.") as sockets,
    ):
        if os.geteuid() == 0:
            shutil.chown(below, "postgres")
            shutil.chown(sockets, "postgres")
        data = Path(below) / "data"
        run("initdb", "--pgdata", data, "--auth", "trust", "--no-sync")
        options = f"-c listen_addresses='' -c unix_socket_directories={sockets}"
        control = ("--pgdata", data, "--wait", "--log", f"{sockets}/log")
        run("pg_ctl", "start", *control, "--options", options)
        try:
            run(
                "pgbench",
                "--host",
                sockets,
                "--initialize",
                "--quiet",
                "--scale",
                SCALE,
                "postgres",
            )
            yield sockets
        finally:
            run("pg_ctl", "stop", *control, "--mode", "fast")


def transactions_per_s(directory: Path, options: argparse.Namespace) -> float:
    """Run pgbench with the requested number of concurrent clients."""
    with database(directory) as sockets:
        length = ("--client", options.clients, "--jobs", 2, "--time", options.seconds)
        told = run("pgbench", "--host", sockets, *length, "postgres")
    found = re.search(r"^tps = ([\d.]+)", told, re.MULTILINE)
    assert found is not None, told
    return float(found[1])


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIRECTORY")
    parser.add_argument("--seconds", type=int, default=20)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    head = " | ".join(str(directory) for directory in options.directories)
    sys.stdout.write(f"| round | {head} |\n|---|{'---:|' * len(options.directories)}\n")
    for number in range(1, options.rounds + 1):
        found = [transactions_per_s(directory, options) for directory in options.directories]
        sys.stdout.write(f"| {number} | {' | '.join(f'{each:,.0f}' for each in found)} |\n")
        sys.stdout.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main())
