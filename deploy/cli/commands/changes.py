"""``tidefs changes``: list the changes since a snapshot."""

import os
import sys

import click

from ....fs.coverage import FoundReferral, json_keys, not_covered, referrals_in
from ....fs.escapes import on_one_line
from ....fs.messages.snapshots import Snapshot
from ....fs.messages.volumes import ListVolumes
from ...admin.leader.paths import shown
from ...admin.leader.session import Session
from ...admin.snapshots import mounted
from ...admin.snapshots.changes import ChangeKind, PathChange, find_changes, to_copy
from ...admin.snapshots.requests import new_name
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from .common import json_option, print_json, print_lines, source_argument


@click.command("changes")
@source_argument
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
@json_option
@click.option(
    "--files0",
    is_flag=True,
    help="Print only the paths that an incremental backup must copy, each terminated by a NUL"
    " byte, as input for rsync, restic or borg.",
)
def changes(source: str, since: str, until: str | None, as_json: bool, files0: bool) -> None:
    """List the paths that were created, changed, renamed or removed since a snapshot.

    SOURCE is the directory whose snapshots are compared, as a path in a mount. For the root of the
    file system, SOURCE can also be the cluster directory or metaserver addresses (host:port,
    comma-separated). Paths are printed relative to the compared directory. The tree is not walked,
    so the command is fast on large trees too.
    """
    subject = mounted.directory_of_source(source)
    if subject.is_relayed:
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            "only root and the user who mounted can list changes: ask them, or compare with"
            f" `diff -r {subject.within(since)} {source}`",
        )
    _number(subject, since)  # fail before creating a temporary snapshot
    name = until or f"changes-{new_name()}-{os.getpid()}"
    if until is None:
        mounted.create(subject, name)
    try:
        numbers = _number(subject, since), _number(subject, name)

        async def work(
            session: Session,
        ) -> tuple[list[PathChange], list[bytes], list[FoundReferral]]:
            found = await find_changes(session, subject.inode, *numbers)
            paths = await to_copy(session, numbers[1], found) if files0 else []
            volumes = (await session.call(ListVolumes())).volumes
            return found, paths, await referrals_in(session, volumes, subject.inode)

        found, paths, referrals = subject.call(work)
    finally:
        if until is None:
            mounted.remove(subject, [name], yes=True)
    top = source if subject.mount else "MOUNTPOINT"
    uncovered = not_covered(referrals, "changes {path} --since SNAPSHOT", top)
    for omission in uncovered:
        echo(omission.sentence())
    if files0:
        sys.stdout.buffer.write(b"".join(path[1:] + b"\0" for path in paths))
    elif as_json:
        print_json({"changes": [_row(change) for change in found]} | json_keys(uncovered))
    elif found:
        print_lines(f"{change.what.value:8} {_describe(change)}" for change in found)
    else:
        echo(f"nothing{' else' if uncovered else ''} below {source} has changed since {since}")


def _number(subject: mounted.SnapshotDirectory, name: str) -> int:
    found: list[Snapshot] = mounted.listed(subject).snapshots
    for snapshot in found:
        if snapshot.name == os.fsencode(name):
            return snapshot.number
    available = ", ".join(shown(snapshot.name) for snapshot in found)
    raise Failure(
        Exit.FAILURE, f"{subject.path} has no snapshot {name}; there are: {available or 'none'}"
    )


def _row(change: PathChange) -> dict[str, object]:
    row = {
        "what": change.what.value,
        "path": shown(change.path[1:]),
        "directory": change.is_directory,
    }
    return row | ({"before": shown(change.before[1:])} if change.what is ChangeKind.RENAMED else {})


def _describe(change: PathChange) -> str:
    """Format the path of a change; a directory ends with a slash."""
    end = "/" if change.is_directory else ""
    path = on_one_line(shown(change.path[1:])) + end
    if change.what is not ChangeKind.RENAMED:
        return path
    return f"{on_one_line(shown(change.before[1:]))}{end} -> {path}"
