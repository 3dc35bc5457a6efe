"""``tidefs conflicts``: what was changed on this machine without servers, and by others meanwhile.

The servers' version of a file has its name, and this machine's is beside it. The mount keeps the
list and finds the versions; `deploy/admin/conflict_resolution.py` decides what happens to them.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterable

import click
from msgspec.structs import asdict

from ...client.coda.disconnected.conflicts import Kind
from ...fs.errors import TideError
from ...fs.messages.mount import ConflictEntry, ConflictState, Located
from ..admin.conflict_files import ConflictFiles
from ..admin.conflict_list import changed_at, conflict_lines, conflicts_after
from ..admin.conflict_resolution import BOTH, OURS, THEIRS, Resolution, shown
from ..admin.mount_client import MountClient, with_mount
from ..console import on_one_line
from ..exits import Exit, Failure
from .mount_argument import mount_argument

ALL = "all"

_number = click.argument("number", metavar="NUMBER", type=int)
_as_json = click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")


@click.group("conflicts")
def conflicts() -> None:
    """Show and resolve the conflicts of a mount in mode coda.

    A conflict arises when this machine changed something without servers, and others changed it as
    well. Nothing is lost: the version of the others keeps the name, and the version of this machine
    is beside it under a telling name.
    """


@conflicts.command("list", short_help="Show all conflicts that are not resolved")
@mount_argument
@_as_json
def list_all(mount_point: str, as_json: bool) -> None:
    """Show all conflicts that are not resolved."""
    found = _all(mount_point)
    if as_json:
        click.echo(json.dumps({"conflicts": [asdict(one) for one in found]}, indent=2))
    elif not found:
        click.echo("no conflicts")
    else:
        click.echo("\n".join(conflict_lines(found)))
        click.echo(f"resolve one with: tidefs conflicts resolve {mount_point} NUMBER ours|theirs")


@conflicts.command("show", short_help="Show one conflict in detail")
@mount_argument
@_number
@_as_json
def show(mount_point: str, number: int, as_json: bool) -> None:
    """Show one conflict: what was done here, what others did, and where both versions are."""
    one = _find(mount_point, number)
    files, state = ConflictFiles(mount_point), None
    try:
        state = files.inspect(number)
        changes = state.changes
    except (Failure, TideError) as error:
        reason = error.message if isinstance(error, Failure) else str(error)
        changes = [f"the versions cannot be verified: {reason}"]
    if as_json:
        click.echo(json.dumps({**asdict(one), "changes": changes}, indent=2))
        return
    lines = [("reason", one.detail), ("changed here", changed_at(one))]
    if state is not None:
        lines += _versions(files, state)
    elif one.ours:
        lines.append((OURS, mount_point + one.ours))
    if one.file:
        lines.append(("saved as", one.file))
    lines += [("note", change) for change in changes]
    can_redo = state is not None and state.refused is not None
    has_ours = one.ours or can_redo or (one.file and one.path != "/")
    ways = f"{OURS}|{THEIRS}|{BOTH}" if has_ours or one.kind == Kind.REMOVE_UPDATE else THEIRS
    if one.kind == Kind.MOVED:
        lines.append(("note", "to move it elsewhere, use mv before or after resolving"))
    lines.append(("resolve", f"tidefs conflicts resolve {mount_point} {number} {ways}"))
    click.echo(f"conflict {one.number}: {on_one_line(one.path)} ({one.kind})")
    for label, text in lines:
        click.echo(on_one_line(shown(f"  {label:<14}{text}")))


def _versions(files: ConflictFiles, state: ConflictState) -> list[tuple[str, str]]:
    """The lines of ``show`` with the paths of both sides."""

    def described(name: Located | None) -> str:
        if name is None:
            return "-"
        if not name.path:
            return "(its directory cannot be found)"
        return f"{files.path(name)}{'' if name.inode else ' (it does not exist)'}"

    lines = [(THEIRS, described(None if state.copy == state.name else state.name))]
    lines += [("", described(one.theirs)) for one in state.companions if one.theirs.inode]
    if not state.entry.file:
        lines.append((OURS, described(state.copy)))
    return lines + [("", described(one.ours)) for one in state.companions if one.ours.inode]


@conflicts.command("diff", short_help="Compare the two versions of a file")
@mount_argument
@_number
def diff(mount_point: str, number: int) -> None:
    """Print what this machine changed compared with the version of the others, as diff -u does."""
    resolution = Resolution(ConflictFiles(mount_point), _find(mount_point, number))
    if links := resolution.two_links():
        for sign, link in zip("-+", reversed(links), strict=True):
            click.echo(on_one_line(shown(f"{sign}{link} -> {os.readlink(link)}")))
        return
    ours, theirs = resolution.two_files()
    if shutil.which("diff") is None:
        raise Failure(Exit.LACKING, shown(f"diff is not installed; compare {theirs} with {ours}"))
    done = subprocess.run(["diff", "-u", "--", theirs, ours], check=False)
    if done.returncode > 1:
        raise Failure(Exit.WRONG, shown(f"{theirs} and {ours} could not be compared"))
    if not done.returncode:
        click.echo("both versions are the same")


@conflicts.command("resolve", short_help="Keep one version, both, or the result of a command")
@mount_argument
@click.argument("which", metavar="NUMBER...|all", nargs=-1, required=True)
@click.option("--with", "program", metavar="COMMAND", help="Merge both versions with a command.")
@click.option("--force", is_flag=True, help="Accept versions that have changed since the conflict.")
def resolve(mount_point: str, which: tuple[str, ...], program: str | None, force: bool) -> None:
    """Resolve conflicts.

    \b
    tidefs conflicts resolve MOUNT 3 ours      this machine's version gets the name
    tidefs conflicts resolve MOUNT 3 theirs    this machine's version is deleted
    tidefs conflicts resolve MOUNT all both    both stay, under their two names
    tidefs conflicts resolve MOUNT 3 --with 'git merge-file'

    A conflict stays if one of its versions has changed since; check with diff, then use --force or
    both. For a change that the servers refused, ours applies the change again.

    COMMAND gets the paths of three files: ours, base and theirs. It must leave the result in the
    first one and end with 0; otherwise nothing is changed. The base is what both versions were made
    from. It is empty if that was not kept, as for files of more than 1 MiB.
    """
    numbers, way = (which, "") if program is not None else (which[:-1], which[-1])
    if program is None and (way not in (OURS, THEIRS, BOTH) or not numbers):
        raise Failure(
            Exit.USAGE, f"say which conflicts, and then {OURS}, {THEIRS}, {BOTH}, or --with COMMAND"
        )
    if list(numbers) != [ALL] and (wrong := [one for one in numbers if not one.isdecimal()]):
        raise Failure(
            Exit.USAGE,
            f"{on_one_line(wrong[0])} is not a number: give numbers or {ALL}, and then one of"
            f" {OURS}, {THEIRS}, {BOTH} and --with COMMAND",
        )
    failures: list[Failure] = []
    for one in _chosen(mount_point, numbers):
        try:
            done = Resolution(ConflictFiles(mount_point), one, force=force).resolve(way, program)
        except Failure as failure:
            failures.append(failure)
            continue
        click.echo(f"conflict {one.number} is resolved: {done}")
    if failures:
        raise Failure(Exit(failures[0].exit_code), "\n".join(one.message for one in failures))


def _all(mount_point: str) -> list[ConflictEntry]:
    async def work(mount: MountClient) -> list[ConflictEntry]:
        return await conflicts_after(mount, 0)

    return with_mount(mount_point, work)


def _find(mount_point: str, number: int) -> ConflictEntry:
    return _chosen(mount_point, [str(number)])[0]


def _chosen(mount_point: str, words: Iterable[str]) -> list[ConflictEntry]:
    """The conflicts with these numbers, or all."""
    known = {str(one.number): one for one in _all(mount_point)}
    if list(words) == [ALL]:
        return list(known.values())
    for word in words:
        if word not in known:
            there = f"there are: {', '.join(known)}" if known else "none is unresolved"
            raise Failure(Exit.WRONG, f"there is no conflict {word}; {there}")
    return [known[word] for word in dict.fromkeys(words)]
