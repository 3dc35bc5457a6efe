"""How the metaserver scales with the number of files, chunks and clients.

    python tests/bench/growth.py [--quick] [--only idle,checkpoints,check,deletion,sessions]
        [--chunks 10000,100000,1000000] [--files 100000,1000000] [--sessions 1000] [--mounts 100]

Files and chunks are synthetic: they exist only in the metadata. Prints one Markdown row per figure.
The largest sizes need several minutes, and 2 GB in the temporary directory.
"""

import argparse
import sys

import growth_check
import growth_checkpoints
import growth_deletion
import growth_idle
import growth_sessions

PARTS = ("idle", "checkpoints", "check", "deletion", "sessions")


def numbers(text: str) -> list[int]:
    """Parse a comma-separated list of integers."""
    return [int(part) for part in text.split(",")]


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="small sizes: a smoke test")
    parser.add_argument("--only", default=",".join(PARTS), help="the parts to run")
    parser.add_argument("--chunks", type=numbers, default=[10**4, 10**5, 10**6])
    parser.add_argument("--files", type=numbers, default=[10**5, 10**6])
    parser.add_argument("--sessions", type=int, default=1_000)
    parser.add_argument("--mounts", type=int, default=100)
    found = parser.parse_args()
    found.only = found.only.split(",")
    if unknown := set(found.only) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}")
    if found.quick:
        found.chunks, found.files, found.sessions, found.mounts = [1_000], [1_000], 20, 5
    return found


def main() -> int:
    """Print the table."""
    asked = arguments()
    deleted = growth_deletion.QUICK if asked.quick else growth_deletion.Sizes()
    parts = {
        "idle": lambda: growth_idle.measure(asked.chunks),
        "checkpoints": lambda: growth_checkpoints.measure(asked.files),
        "check": lambda: growth_check.measure(asked.files),
        "deletion": lambda: growth_deletion.measure(deleted),
        "sessions": lambda: growth_sessions.measure(asked.sessions, asked.mounts),
    }
    sys.stdout.write("| | unit | |\n|---|---|---:|\n")
    for part in asked.only:
        for row in parts[part]():
            sys.stdout.write(row + "\n")
            sys.stdout.flush()
    return 0


if __name__ == "__main__":
    sys.exit(main())
