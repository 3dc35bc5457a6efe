"""Simulate a database log: overwrite the pages of a file one by one, and sync each.

    python tests/bench/synced_pages.py DIRECTORY... [--seconds 8]

Prints a Markdown table: fdatasync(2) calls per second in each directory.
"""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

PAGE_BYTES = 8 << 10
FILE_BYTES = 16 << 20


def syncs_per_s(directory: Path, seconds: float) -> float:
    """The sync rate of one process. The file is preallocated, like PostgreSQL's log."""
    page = os.urandom(PAGE_BYTES)
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(FILE_BYTES // PAGE_BYTES):
            file.write(page)
        os.fsync(file.fileno())
        count, began = 0, time.perf_counter()
        while time.perf_counter() - began < seconds:
            os.pwrite(file.fileno(), page, count * PAGE_BYTES % FILE_BYTES)
            os.fdatasync(file.fileno())
            count += 1
        return count / (time.perf_counter() - began)


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIRECTORY")
    parser.add_argument("--seconds", type=float, default=8.0)
    options = parser.parse_args()
    found = [syncs_per_s(directory, options.seconds) for directory in options.directories]
    sys.stdout.write(f"| {' | '.join(map(str, options.directories))} |\n")
    sys.stdout.write(f"|{'---:|' * len(found)}\n| {' | '.join(f'{one:,.0f}' for one in found)} |\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
