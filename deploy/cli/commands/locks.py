"""``tidefs locks``: list file locks, their holders and their waiters."""

import shlex
from pathlib import Path

import click

from ....fs import local_paths
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target
from ...admin.mounts.call import is_in_tidefs, mount_of
from ...admin.mounts.members import member_at
from ...admin.results import Lock
from ...api.admin.commands import without_session
from ...local_cluster.cluster_directory import is_cluster
from ...terminal.console import table
from ...terminal.exits import Exit, Failure
from .common import as_json_fields, json_option, print_json, print_lines, source_argument


@click.command(
    help="List file locks, their holders and their waiters.\n\nWith PATH, only the locks on that"
    " file are listed. PATH begins at the root of the file system, not at the mount"
    f" point: `tidefs locks ./tide /home/file`.\n\nSOURCE is {HELP}."
)
@source_argument
@click.argument("path", metavar="[PATH]", required=False)
@json_option
def locks(source: str, path: str | None, as_json: bool) -> None:
    """Print the locks. The exit code is 0 whether or not there are any."""
    reports = without_session(_target(source), lambda admin: admin.list_locks(path))
    if as_json:
        rows = [as_json_fields(lock, position="place") for lock in reports]
        print_json({"locks": rows})
    else:
        print_lines(_lines(reports))


def _target(source: str) -> Target:
    """Resolve SOURCE, for which users often give the locked file."""
    try:
        return Target(source)
    except Failure:
        path = Path(source)
        is_in_mount = is_in_tidefs(path) and local_paths.exists(source, if_unknown=False)
        if not is_in_mount or is_cluster(path):
            raise
        point, inside = mount_of(source)
        if inside == "/":
            raise
        if (member := member_at(path)) is not None:
            raise Failure(
                Exit.FOREIGN,
                f"{source} is in a member cluster: run `tidefs locks"
                f" {shlex.quote(member.contact.directory or member.contact.name)}`",
            ) from None
        raise Failure(
            Exit.FOREIGN,
            f"{source} is not a cluster: run `tidefs locks {shlex.join([point, inside])}`. If the"
            " mount shows one volume, begin the second path with the directory of that volume",
        ) from None


def _lines(reports: list[Lock]) -> list[str]:
    """Format the reports as a table."""
    if not reports:
        return ["no locks"]
    heading = ["FILE", "LOCK", "MODE", "BYTES", "STATE", "TOKEN", "HOST", "PID", "SESSION"]
    lines = table([heading, *(_row(lock) for lock in reports)])
    if any(lock.protected for lock in reports):
        lines.append(
            "protected: readers wait for the unreachable holder; `tidefs clients list` shows how"
            " long, and `tidefs clients evict` ends the wait, but fails that client's calls in"
            " progress and ends all its locks"
        )
    return lines


def _row(lock: Lock) -> list[str]:
    state = "held, silent" if lock.silent else lock.state
    state += ", protected" if lock.protected else ""
    return [
        " = ".join(lock.paths) or f"inode {lock.inode}",
        lock.kind,
        lock.mode,
        _bytes(lock),
        f"waiting, position {lock.position}" if lock.position else state,
        str(lock.token) if lock.token else "-",
        lock.host,
        str(lock.pid),
        str(lock.session),
    ]


def _bytes(lock: Lock) -> str:
    """Format the byte range of a lock, with an inclusive end."""
    if lock.end is None:
        return "all" if lock.start == 0 else f"{lock.start}-"
    return f"{lock.start}-{lock.end - 1}"
