"""``tidefs du``: the size of a tree, from the recursive counters of the metaservers."""

import json
import os
import stat
from collections.abc import Iterator
from typing import NamedTuple

import click

from ....fs import long_paths
from ....fs.attributes import SECTOR_BYTES
from ....fs.coverage import NotCovered, json_keys
from ....fs.escapes import on_one_line
from ....fs.process.quantities import format_size
from ...admin.leader.paths import shown
from ...admin.mounts.call import mount_of
from ...admin.snapshots.uncovered import referrals_below
from ...terminal.console import echo, table
from ...terminal.exits import Exit, Failure
from .common import json_option, print_json, print_lines

SUMMARY = "user.tidefs.du"


class PathUsage(NamedTuple):
    """The size of one path. The fields are the keys of the JSON output."""

    path: str
    occupied_bytes: int
    apparent_bytes: int
    files: int
    directories: int
    exact: bool


@click.command("du")
@click.argument("paths", metavar="PATH...", nargs=-1, required=True)
@click.option(
    "-d",
    "--depth",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Also show each subdirectory, down to N levels below PATH (default: 0).",
)
@click.option(
    "-b",
    "--bytes",
    "in_bytes",
    is_flag=True,
    help="Print sizes in bytes, not in units such as MiB.",
)
@json_option
@long_paths.walking()
def du(paths: tuple[str, ...], depth: int, in_bytes: bool, as_json: bool) -> None:
    """Show the space usage and the numbers of files and directories below each PATH.

    PATH is a file or directory in a mount. The metaservers maintain these totals, so the run time
    does not depend on the size of the tree. SPACE is what `du -s` shows, for one replica. SIZE is
    the sum of the file sizes, including holes. A file with hard links counts once, in the directory
    with the lowest inode number, which is usually the oldest.
    """
    results = [result for path in paths for result in _measure(path, depth)]
    found = [result for result in results if isinstance(result, PathUsage)]
    uncovered = [*dict.fromkeys(result for result in results if isinstance(result, NotCovered))]
    if as_json:
        rows = [usage._replace(path=shown(usage.path))._asdict() for usage in found]
        print_json({"paths": rows} | json_keys(uncovered))
    elif found:
        heading = ["SPACE", "SIZE", "FILES", "DIRECTORIES", "PATH"]
        print_lines(table([heading, *(_row(usage, in_bytes) for usage in found)]))
        for omission in uncovered:
            echo(omission.sentence())
        if not all(usage.exact for usage in found):
            echo("the latest changes may be missing from these totals: try again in a few seconds")
    failures = [result for result in results if isinstance(result, Failure)]
    for failure in failures[:-1]:
        failure.show()
    if failures:
        raise failures[-1]


def _measure(path: str, depth: int) -> Iterator[PathUsage | NotCovered | Failure]:
    """Yield the usage of a path, then of its subdirectories in name order. The referrals
    below the path are named once."""
    top = path
    devices: set[int] = set()
    pending = [(path, depth)]
    while pending:
        path, depth = pending.pop()
        try:
            status = long_paths.call(os.stat, path)
            if status.st_dev not in devices:
                mount_of(os.path.realpath(path))
                devices.add(status.st_dev)
            if not stat.S_ISDIR(status.st_mode):
                yield PathUsage(path, status.st_blocks * SECTOR_BYTES, status.st_size, 1, 0, True)
                continue
            usage, omits_referrals = _usage_of_directory(path)
            yield usage
            if omits_referrals and path == top:
                yield from referrals_below(path, "du {path}")
            if depth:
                pending += [
                    (subdirectory, depth - 1)
                    for subdirectory in sorted(_subdirectories(path), reverse=True)
                ]
        except OSError as error:
            yield Failure(Exit.FAILURE, f"{path}: {error.strerror}")
        except Failure as failure:
            yield failure


def _usage_of_directory(path: str) -> tuple[PathUsage, bool]:
    values = json.loads(long_paths.call(os.getxattr, path, SUMMARY))
    if "error" in values:
        raise Failure(Exit.FAILURE, f"{path}: {values['error']}")
    return PathUsage(path, *(values[field] for field in PathUsage._fields[1:])), bool(
        values.get("referrals")
    )


def _subdirectories(path: str) -> list[str]:
    with long_paths.shortened(path) as (short,), os.scandir(short) as entries:
        return [
            os.path.join(path, entry.name)
            for entry in entries
            if entry.is_dir(follow_symlinks=False)
        ]


def _row(usage: PathUsage, in_bytes: bool) -> list[str]:
    sizes = (usage.occupied_bytes, usage.apparent_bytes)
    counts = (usage.files, usage.directories)
    return [
        *(str(size) if in_bytes else format_size(size) for size in sizes),
        *(str(number) if in_bytes else f"{number:,}" for number in counts),
        on_one_line(shown(usage.path)),
    ]
