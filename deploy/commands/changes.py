"""``tidefs changes``: list the changes since a snapshot."""

import json
import os
import sys

import click

from ...fs.messages.snapshots import Snapshot
from ..admin import snapshots
from ..admin.changes import PathChange, What, find_changes, to_copy
from ..admin.paths import shown
from ..admin.session import Session
from ..console import on_one_line, say
from ..exits import Exit, Failure


@click.command("changes")
@click.argument("source", metavar="SOURCE")
@click.option(
    "--since",
    metavar="SNAPSHOT",
    required=True,
    help="The name of the older snapshot of the comparison.",
)
@click.option(
    "--until",
    metavar="SNAPSHOT",
    help="The name of the newer snapshot of the comparison. Default: the current state.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
@click.option(
    "--files0",
    is_flag=True,
    help="Print only the paths that an incremental backup must copy, each terminated by a NUL"
    " byte, as input for rsync, restic or borg.",
)
def changes(source: str, since: str, until: str | None, as_json: bool, files0: bool) -> None:
    """List the paths that were created, changed, renamed or removed since a snapshot.

    SOURCE is a directory in a mount that has snapshots. A cluster directory or metaserver addresses
    (host:port, comma-separated) stand for the root of the file system. Paths are printed relative
    to that directory. The tree is not walked, so the command is fast on large trees too.
    """
    place = snapshots.place_of_source(source)
    if place.is_relayed:
        raise Failure(
            Exit.LACKING,
            "only root and the user who mounted can list changes: ask them, or compare with"
            f" `diff -r {place.within(since)} {source}`",
        )
    _number(place, since)  # fail before creating a temporary snapshot
    name = until or f"changes-{snapshots.new_name()}-{os.getpid()}"
    if until is None:
        snapshots.create(place, name)
    try:
        numbers = _number(place, since), _number(place, name)

        async def work(session: Session) -> tuple[list[PathChange], list[bytes]]:
            found = await find_changes(session, place.inode, *numbers)
            return found, await to_copy(session, numbers[1], found) if files0 else []

        found, paths = place.ask(work)
    finally:
        if until is None:
            snapshots.remove(place, [name])
    if files0:
        sys.stdout.buffer.write(b"".join(path[1:] + b"\0" for path in paths))
    elif as_json:
        click.echo(json.dumps({"changes": [_row(one) for one in found]}, indent=2))
    elif found:
        click.echo("\n".join(f"{one.what.value:8} {_words(one)}" for one in found))
    else:
        say(f"nothing below {source} has changed since {since}")


def _number(place: snapshots.Place, name: str) -> int:
    found: list[Snapshot] = snapshots.listed(place).snapshots
    for one in found:
        if one.name == os.fsencode(name):
            return one.number
    there = ", ".join(shown(one.name) for one in found)
    raise Failure(Exit.WRONG, f"{place.path} has no snapshot {name}; there are: {there or 'none'}")


def _row(one: PathChange) -> dict[str, object]:
    row = {"what": one.what.value, "path": shown(one.path[1:]), "directory": one.is_directory}
    return row | ({"before": shown(one.before[1:])} if one.what is What.RENAMED else {})


def _words(one: PathChange) -> str:
    """Format the path of a change; a directory ends with a slash."""
    end = "/" if one.is_directory else ""
    path = on_one_line(shown(one.path[1:])) + end
    if one.what is not What.RENAMED:
        return path
    return f"{on_one_line(shown(one.before[1:]))}{end} -> {path}"
