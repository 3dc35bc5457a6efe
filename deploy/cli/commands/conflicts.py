"""``tidefs conflicts``: list and resolve conflicts between offline changes and remote changes.

The remote version of a file keeps the name, and the local version is stored beside it. The mount
maintains the list and locates the versions; `deploy/admin/offline/conflict_resolution.py` resolves
them.
"""

import os
import shutil
import subprocess
from collections.abc import Iterable

import click
from msgspec.structs import asdict

from ....client.coda.disconnected.conflicts import Kind
from ....fs.errors import TideError
from ....fs.escapes import on_one_line
from ....fs.messages.mount import ConflictEntry, ConflictState, GetConnection, Located
from ...admin.leader.paths import shown
from ...admin.mounts.client import MountClient, ask_mount, with_mount
from ...admin.offline.conflict_files import ConflictFiles
from ...admin.offline.conflict_list import all_conflicts, changed_at, conflict_lines
from ...admin.offline.conflict_resolution import BOTH, CHOICES, LOCAL, REMOTE, Resolution
from ...admin.offline.connection_format import describe_pause
from ...admin.offline.reintegration import retry_paused, send_unpaused
from ...terminal.console import shell_word
from ...terminal.exits import Exit, Failure
from .common import json_option, print_json, print_lines
from .mount_argument import mount_argument

ALL = "all"
ALIASES = {"ours": LOCAL, "theirs": REMOTE}
"""The glossary's names for the released resolutions."""

_number = click.argument("number", metavar="NUMBER", type=int)


@click.group("conflicts")
def conflicts() -> None:
    """List and resolve the conflicts of a mount in mode coda.

    A conflict arises when a file was changed offline on this machine and also on the servers. Both
    versions are preserved: the remote version (theirs) keeps the name, and the local version (ours)
    is stored beside it under a name that marks it as a conflict copy.
    """


@conflicts.command("list", short_help="List the unresolved conflicts")
@mount_argument
@json_option
def list_all(mount_point: str, as_json: bool) -> None:
    """List the unresolved conflicts of a mount.

    MOUNT is the mount point of a mount in mode coda, or any path below it.
    """
    found = with_mount(mount_point, all_conflicts)
    if as_json:
        print_json({"conflicts": [asdict(conflict) for conflict in found]})
        return
    if not found:
        click.echo("no conflicts")
    else:
        print_lines(conflict_lines(found))
        click.echo(
            f"resolve one with: tidefs conflicts resolve {shell_word(mount_point)} NUMBER {CHOICES}"
        )
    status = ask_mount(mount_point, GetConnection())
    if status.paused:
        click.echo(describe_pause(status))


@conflicts.command("show", short_help="Show one conflict in detail")
@mount_argument
@_number
@json_option
def show(mount_point: str, number: int, as_json: bool) -> None:
    """Show the cause of one conflict and the paths of its local and remote versions.

    MOUNT is the mount point of a mount in mode coda, or any path below it. NUMBER is a conflict
    number from `tidefs conflicts list`.
    """
    conflict = _find(mount_point, number)
    files = ConflictFiles(mount_point)
    state = None
    try:
        state = files.inspect(number)
        changes = state.changes
    except (Failure, TideError) as error:
        reason = error.message if isinstance(error, Failure) else str(error)
        changes = [f"the versions cannot be verified: {reason}"]
    if as_json:
        print_json({**asdict(conflict), "changes": changes})
        return
    lines = [("reason", conflict.detail), ("changed here", changed_at(conflict))]
    if state is not None:
        lines += _versions(files, state)
    elif conflict.ours:
        lines.append((LOCAL, mount_point + conflict.ours))
    if conflict.file:
        lines.append(("saved as", conflict.file))
    lines += [("note", change) for change in changes]
    can_redo = state is not None and state.refused is not None
    has_ours = conflict.ours or can_redo or (conflict.file and conflict.path != "/")
    choices = CHOICES if has_ours or conflict.kind == Kind.REMOVE_UPDATE else REMOTE
    if conflict.kind == Kind.MOVED:
        lines.append(("note", "to move it elsewhere, use mv before or after resolving"))
    lines.append(("resolve", f"tidefs conflicts resolve {mount_point} {number} {choices}"))
    click.echo(f"conflict {conflict.number}: {on_one_line(conflict.path)} ({conflict.kind})")
    for label, text in lines:
        click.echo(on_one_line(shown(f"  {label:<14}{text}")))


def _versions(files: ConflictFiles, state: ConflictState) -> list[tuple[str, str]]:
    """Return the lines of ``show`` that give the paths of both versions."""

    def described(name: Located | None) -> str:
        if name is None:
            return "-"
        if not name.path:
            return "(its directory cannot be found)"
        return f"{files.path(name)}{'' if name.inode else ' (it does not exist)'}"

    lines = [(REMOTE, described(None if state.copy == state.name else state.name))]
    lines += [
        ("", described(companion.theirs))
        for companion in state.companions
        if companion.theirs.inode
    ]
    if not state.entry.file:
        lines.append((LOCAL, described(state.copy)))
    return lines + [
        ("", described(companion.ours)) for companion in state.companions if companion.ours.inode
    ]


@conflicts.command("diff", short_help="Compare the two versions of a file")
@mount_argument
@_number
def diff(mount_point: str, number: int) -> None:
    """Print a unified diff from the remote to the local version of a conflict.

    MOUNT is the mount point of a mount in mode coda, or any path below it. NUMBER is a conflict
    number from `tidefs conflicts list`.
    """
    resolution = Resolution(ConflictFiles(mount_point), _find(mount_point, number))
    if links := resolution.two_links():
        for sign, link in zip("-+", reversed(links), strict=True):
            click.echo(on_one_line(shown(f"{sign}{link} -> {os.readlink(link)}")))
        return
    ours, theirs = resolution.two_files()
    if shutil.which("diff") is None:
        raise Failure(
            Exit.MISSING_PREREQUISITE, shown(f"diff is not installed; compare {theirs} with {ours}")
        )
    done = subprocess.run(["diff", "-u", "--", theirs, ours], check=False)
    if done.returncode > 1:
        raise Failure(Exit.FAILURE, shown(f"{theirs} and {ours} could not be compared"))
    if not done.returncode:
        click.echo("both versions are the same")


@conflicts.command("resolve", short_help="Keep one version, both, or the result of a command")
@mount_argument
@click.argument("which", metavar="NUMBER...|all", nargs=-1, required=True)
@click.option(
    "--with",
    "program",
    metavar="COMMAND",
    help="Merge the local and remote versions by running COMMAND, as described above.",
)
@click.option(
    "--force", is_flag=True, help="Resolve even if a version has changed since the conflict arose."
)
def resolve(mount_point: str, which: tuple[str, ...], program: str | None, force: bool) -> None:
    """Resolve conflicts by keeping the local version, the remote version, both, or a merge.

    MOUNT is the mount point of a mount in mode coda, or any path below it. Each NUMBER is a
    conflict number from `tidefs conflicts list`; `all` selects every conflict. The last argument is
    the resolution, unless --with is given:

    \b
    tidefs conflicts resolve MOUNT 3 local     the local version replaces the remote one
    tidefs conflicts resolve MOUNT 3 remote    the local version is deleted
    tidefs conflicts resolve MOUNT all both    both versions keep their current names
    tidefs conflicts resolve MOUNT 3 --with 'git merge-file'

    `ours` is a synonym of `local`, and `theirs` of `remote`.

    The command refuses if either version has changed since the conflict arose: check with `tidefs
    conflicts diff`, and then use --force or `both`. For a change that the servers refused, keeping
    the local version applies the change again. `all local` also tries paused changes again.

    Even with --force, the command never deletes the only copy of a commit of Git or Mercurial. It
    prints the commands that copy such commits into the version that stays.

    The COMMAND of --with receives three paths: the local version, the base (their common ancestor)
    and the remote version. It must write the result to the first path and exit with 0; otherwise
    nothing is changed. Without a base, the second file is empty, and most merges fail. There is no
    base if both machines created the file, if it was larger than 1 MiB, if the cache lacked space,
    or if a program began to change the file before the mount noticed that it was offline.
    """
    numbers, choice = (which, "") if program is not None else (which[:-1], which[-1])
    choice = ALIASES.get(choice, choice)
    if program is None and (choice not in (LOCAL, REMOTE, BOTH) or not numbers):
        raise Failure(
            Exit.USAGE,
            f"give conflict numbers or all, and then {LOCAL}, {REMOTE}, {BOTH}, or --with COMMAND",
        )
    if list(numbers) != [ALL] and (
        wrong := [number for number in numbers if not number.isdecimal()]
    ):
        raise Failure(
            Exit.USAGE,
            f"{on_one_line(wrong[0])} is not a number: give numbers or {ALL}, and then one of"
            f" {LOCAL}, {REMOTE}, {BOTH} and --with COMMAND",
        )
    chosen = _chosen(mount_point, numbers)  # not the conflicts that sending is about to cause
    failures = with_mount(mount_point, _send_paused) if (*numbers, choice) == (ALL, LOCAL) else []
    for conflict in chosen:
        try:
            done = Resolution(ConflictFiles(mount_point), conflict, force=force).resolve(
                choice, program
            )
        except Failure as failure:
            failures.append(failure)
            continue
        click.echo(f"conflict {conflict.number} is resolved: {done}")
    if failures:
        raise Failure(
            Exit(failures[0].exit_code), "\n".join(failure.message for failure in failures)
        )


async def _send_paused(mount: MountClient) -> list[Failure]:
    if await retry_paused(mount) and (status := await send_unpaused(mount)).only_paused:
        return [Failure(Exit.FAILURE, describe_pause(status))]
    return []


def _find(mount_point: str, number: int) -> ConflictEntry:
    return _chosen(mount_point, [str(number)])[0]


def _chosen(mount_point: str, selectors: Iterable[str]) -> list[ConflictEntry]:
    """Return the conflicts with the given numbers, or all conflicts for ``all``."""
    known = {str(conflict.number): conflict for conflict in with_mount(mount_point, all_conflicts)}
    if list(selectors) == [ALL]:
        return list(known.values())
    for selector in selectors:
        if selector not in known:
            available = f"there are: {', '.join(known)}" if known else "none is unresolved"
            raise Failure(Exit.FAILURE, f"there is no conflict {selector}; {available}")
    return [known[selector] for selector in dict.fromkeys(selectors)]
