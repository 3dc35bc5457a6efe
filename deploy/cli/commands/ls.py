"""``tidefs ls``: list directories, without a mount."""

import json
import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import click

from ....client.api.errors import repeated_after_moves
from ....client.api.file_system import FileSystem
from ....client.api.results import NS_PER_S, Stat
from ....client.api.stores import StorePath
from ....fs.escapes import on_one_line
from ...admin.leader.paths import shown
from ...admin.mounts.questions import names_through
from ...admin.owners import OwnerNames
from ...terminal.console import table
from ..files.file_command import (
    URL_HELP,
    cluster_options,
    file_command,
    output_descriptor,
    parse_url,
    write_output,
)

TYPES = {
    stat.S_IFREG: "file",
    stat.S_IFDIR: "directory",
    stat.S_IFLNK: "symlink",
    stat.S_IFIFO: "fifo",
    stat.S_IFSOCK: "socket",
    stat.S_IFCHR: "character-device",
    stat.S_IFBLK: "block-device",
}


class ListingLine(NamedTuple):
    """One line of a listing. ``status`` and ``target`` are read only for -l and --json."""

    name: str
    path: str
    status: Stat | None = None
    target: str | None = None


@click.command(
    help="List directories and files, without a mount.\n\nThe entries are sorted by name, and"
    " include names that begin with a dot. On a terminal and with -l, control characters are"
    f" escaped.\n\n{URL_HELP}"
)
@click.argument("urls", metavar="URL...", nargs=-1, required=True)
@click.option(
    "-l",
    "--long",
    "is_long",
    is_flag=True,
    help="Also show the mode, links, owner, group, size in bytes and modification time.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the entries as JSON.")
@cluster_options
def ls(
    urls: tuple[str, ...], is_long: bool, as_json: bool, cluster: str | None, volume: str | None
) -> None:
    """List each URL."""
    for url in urls:
        parse_url(url, cluster)
    name_of: Callable[[str], str] = _escaped if os.isatty(output_descriptor()) else str
    rows: list[dict[str, Any]] = []
    with file_command(cluster, volume) as command:
        for place in map(command.place_of, urls):
            with command.attempt(), command.about(place):
                entries, is_directory = _entries(place, detailed=is_long or as_json)
                if as_json:
                    rows += map(_as_json, entries)
                else:
                    lines = ["", f"{place}:"] if is_directory and len(urls) > 1 else []
                    lines = lines if command.successes else lines[1:]
                    lines += (
                        _long(entries, _names(place, is_directory=is_directory))
                        if is_long
                        else [name_of(entry.name) for entry in entries]
                    )
                    write_output(os.fsencode("".join(f"{line}\n" for line in lines)))
                command.successes += 1
        if as_json:
            write_output(json.dumps({"entries": rows}, indent=2).encode() + b"\n")


def _entries(place: StorePath, *, detailed: bool) -> tuple[list[ListingLine], bool]:
    """The entries of a directory, or else the file itself; and whether it is a directory."""
    fs = place.store
    path = place.path
    assert isinstance(fs, FileSystem)
    own = fs.lstat(path)
    is_directory = own.is_dir()
    if own.is_symlink() and not detailed:  # as in ls(1)
        is_directory = fs.exists(path) and fs.stat(path).is_dir()
    if is_directory:
        listed = repeated_after_moves(lambda: list(fs.scandir(path)))
        found = [
            ListingLine(entry.name, entry.path, entry.stat() if detailed else None)
            for entry in listed
        ]
    else:
        found = [ListingLine(os.path.basename(path), path, own if detailed else None)]
    return sorted(_with_targets(fs, found), key=lambda entry: os.fsencode(entry.name)), is_directory


def _with_targets(fs: FileSystem, entries: list[ListingLine]) -> Iterator[ListingLine]:
    for entry in entries:
        if entry.status is None or not entry.status.is_symlink():
            yield entry
        else:
            with suppress(FileNotFoundError):  # the link was just removed
                yield entry._replace(target=fs.readlink(entry.path))


def _as_json(entry: ListingLine) -> dict[str, Any]:
    found = entry.status
    assert found is not None
    return {
        "name": shown(entry.name),
        "path": shown(entry.path),
        "type": TYPES[stat.S_IFMT(found.st_mode)],
        "size_bytes": found.st_size,
        "mode": f"{stat.S_IMODE(found.st_mode):04o}",
        "links": found.st_nlink,
        "uid": found.st_uid,
        "gid": found.st_gid,
        "mtime_ns": found.st_mtime_ns,
        "inode": found.st_ino,
        "version": found.version,
        "target": None if entry.target is None else shown(entry.target),
    }


def _names(place: StorePath, *, is_directory: bool) -> OwnerNames:
    assert isinstance(place.store, FileSystem)
    directory = place.path if is_directory else os.path.dirname(place.path)
    return names_through(partial(place.store.getxattr, directory or "/"))


def _long(entries: list[ListingLine], names: OwnerNames) -> list[str]:
    """The names are appended to the table, which would strip their final spaces."""
    found = [entry.status for entry in entries if entry.status is not None]
    width = max((len(str(status.st_size)) for status in found), default=0)
    rows = [
        [
            stat.filemode(status.st_mode),
            str(status.st_nlink),
            *names.of_file(status.st_uid, status.st_gid),
            str(status.st_size).rjust(width),
            time.strftime("%Y-%m-%d %H:%M", time.localtime(status.st_mtime_ns // NS_PER_S)),
        ]
        for status in found
    ]
    return [
        f"{line}  {_escaped(entry.name)}"
        + (f" -> {_escaped(entry.target)}" if entry.target else "")
        for line, entry in zip(table(rows), entries, strict=True)
    ]


def _escaped(name: str) -> str:
    return on_one_line(shown(name))
