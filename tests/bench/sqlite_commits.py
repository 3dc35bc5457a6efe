"""The rate of durable SQLite transactions that insert one row each.

    python tests/bench/sqlite_commits.py DIRECTORY... [--count 200] [--rounds 5] [--journal wal]

Prints a Markdown table: commits per second in each directory, by journal mode. A transaction with a
rollback journal takes nine locks, creates, syncs and removes the journal, and syncs the database. A
write-ahead log grows with each of its first 1,000 pages, and is overwritten from then on. The
directories are measured alternately, and each figure is the median of the rounds.
"""

import argparse
import sqlite3
import statistics
import sys
import tempfile
import time
from pathlib import Path

JOURNALS = ("delete", "truncate", "wal")
ROW = "x" * 100


def commits_per_s(directory: Path, journal: str, count: int) -> float:
    """The commit rate of one process that keeps the database open."""
    with tempfile.TemporaryDirectory(dir=directory) as below:
        database = sqlite3.connect(Path(below) / "database", isolation_level=None)
        database.execute(f"pragma journal_mode={journal}")
        database.execute("pragma synchronous=full")
        database.execute("create table notes (number integer primary key, text text)")
        database.execute("insert into notes (text) values (?)", (ROW,))
        began = time.perf_counter()
        for _ in range(count):
            database.execute("insert into notes (text) values (?)", (ROW,))
        took_s = time.perf_counter() - began
        database.close()
    return count / took_s


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIRECTORY")
    parser.add_argument("--count", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--journal", choices=JOURNALS, action="append")
    options = parser.parse_args()
    head = " | ".join(str(directory) for directory in options.directories)
    sys.stdout.write(f"| journal | {head} |\n|---|{'---:|' * len(options.directories)}\n")
    for journal in options.journal or JOURNALS:
        rounds = [
            [commits_per_s(directory, journal, options.count) for directory in options.directories]
            for _ in range(options.rounds)
        ]
        found = map(statistics.median, zip(*rounds, strict=True))
        sys.stdout.write(f"| {journal} | {' | '.join(f'{each:,.0f}' for each in found)} |\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
