"""``tidefs changes``: what is different from a snapshot."""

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
@click.option("--since", metavar="SNAPSHOT", required=True, help="The older snapshot.")
@click.option("--until", metavar="SNAPSHOT", help="The newer one (default: the present).")
@click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")
@click.option(
    "--files0",
    is_flag=True,
    help="Print only the paths that a copy from before lacks or has otherwise, each with a zero"
    " byte behind it: for rsync, restic and borg.",
)
def changes(source: str, since: str, until: str | None, as_json: bool, files0: bool) -> None:
    """Show what was made, changed, renamed and removed since a snapshot.

    SOURCE is a directory in a mount that has snapshots, or a cluster: then it is its top directory.
    Paths are relative to it. The tree is not walked, so this is quick also if it is large.
    """
    place = snapshots.place_of_source(source)
    if place.is_relayed:
        raise Failure(
            Exit.LACKING,
            "only root and the user who mounted can list changes: ask them, or compare with"
            f" `diff -r {place.within(since)} {source}`",
        )
    _number(place, since)  # before anything is made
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
    """A path as text; a directory ends with a slash."""
    end = "/" if one.is_directory else ""
    path = on_one_line(shown(one.path[1:])) + end
    if one.what is not What.RENAMED:
        return path
    return f"{on_one_line(shown(one.before[1:]))}{end} -> {path}"
