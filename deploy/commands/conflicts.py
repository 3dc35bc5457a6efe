"""``tidefs conflicts``: what was changed on this machine without servers, and by others meanwhile.

The servers' version of a file has its name, and this machine's is beside it. So a conflict is
resolved with ordinary calls on the mount. The mount itself only keeps the list.
"""

import json
import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterable
from pathlib import Path

import click
from msgspec.structs import asdict

from ...client.coda.disconnected.conflicts import Kind
from ...fs.messages.mount import ConflictEntry, SettleConflict
from ..admin.conflict_list import changed_at, conflict_lines, conflicts_after
from ..admin.mount_client import MountClient, with_mount
from ..console import count
from ..exits import Exit, Failure
from .mount_argument import mount_argument

ALL = "all"
OURS, THEIRS, BOTH = "ours", "theirs", "both"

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
    if as_json:
        click.echo(json.dumps(asdict(one), indent=2))
        return
    both = _Versions(mount_point, one)
    click.echo(f"conflict {one.number}: {one.path} ({one.kind})")
    click.echo(f"  reason        {one.detail}")
    click.echo(f"  changed here  {changed_at(one)}")
    if one.file:
        click.echo(f"  saved as      {one.file}")
    else:
        click.echo(f"  theirs        {_described(both.theirs)}")
        click.echo(f"  ours          {_described(both.ours)}")
    click.echo(f"  resolve       tidefs conflicts resolve {mount_point} {number} {_ways(one)}")


@conflicts.command("diff", short_help="Compare the two versions of a file")
@mount_argument
@_number
def diff(mount_point: str, number: int) -> None:
    """Print what this machine changed compared with the version of the others, as diff -u does."""
    both = _Versions(mount_point, _find(mount_point, number))
    ours, theirs = both.files()
    if shutil.which("diff") is None:
        raise Failure(Exit.LACKING, f"diff is not installed; compare {theirs} with {ours}")
    done = subprocess.run(["diff", "-u", "--", theirs, ours], check=False)
    if done.returncode > 1:
        raise Failure(Exit.WRONG, f"{theirs} and {ours} could not be compared")
    if not done.returncode:
        click.echo("both versions are the same")


@conflicts.command("resolve", short_help="Keep one version, both, or the result of a command")
@mount_argument
@click.argument("which", metavar="NUMBER...|all", nargs=-1, required=True)
@click.option("--with", "program", metavar="COMMAND", help="Merge both versions with a command.")
def resolve(mount_point: str, which: tuple[str, ...], program: str | None) -> None:
    """Resolve conflicts.

    \b
    tidefs conflicts resolve MOUNT 3 ours      this machine's version gets the name
    tidefs conflicts resolve MOUNT 3 theirs    this machine's version is deleted
    tidefs conflicts resolve MOUNT all both    both stay, under their two names
    tidefs conflicts resolve MOUNT 3 --with 'git merge-file'

    COMMAND gets the paths of three files: ours, base and theirs. It must leave the result in the
    first one and end with 0; otherwise nothing is changed. The base is what both versions were made
    from. It is empty if that was not kept, as for files of more than 1 MiB.
    """
    numbers, way = (which, "") if program is not None else (which[:-1], which[-1])
    if program is None and (way not in (OURS, THEIRS, BOTH) or not numbers):
        raise Failure(
            Exit.USAGE, f"say which conflicts, and then {OURS}, {THEIRS}, {BOTH}, or --with COMMAND"
        )
    failures: list[Failure] = []
    for one in _chosen(mount_point, numbers):
        both = _Versions(mount_point, one)
        try:
            done = both.resolve(way, program)
        except Failure as failure:
            failures.append(failure)
            continue

        async def settle(mount: MountClient, number: int = one.number) -> None:
            await mount.ask(SettleConflict(number))

        with_mount(mount_point, settle)
        click.echo(f"conflict {one.number} is resolved: {done}")
    if failures:
        raise Failure(Exit(failures[0].exit_code), "\n".join(one.message for one in failures))


class _Versions:
    """The two versions of one conflict, as paths on the mount.

    ``name``: the path that both machines mean. It has the version of the others, unless they have
    removed it: then it has ``ours``. This machine has none if it has removed or moved the file.
    """

    def __init__(self, mount_point: str, conflict: ConflictEntry) -> None:
        self._conflict = conflict
        self.name = Path(mount_point + conflict.path)
        self.ours = Path(mount_point + conflict.ours) if conflict.ours else None
        self.theirs = None if self.ours == self.name else self.name

    def files(self) -> tuple[Path, Path]:
        """Ours and theirs; Failure if there are not two files."""
        if not (self.ours and self.theirs and _is_file(self.ours) and _is_file(self.theirs)):
            raise Failure(
                Exit.WRONG,
                f"conflict {self._conflict.number} has no two files to compare:"
                f" {self._conflict.detail}",
            )
        return self.ours, self.theirs

    def resolve(self, way: str, program: str | None) -> str:
        """Keep ours, theirs or both, or what a command makes of them; what was done, in words."""
        try:
            if program is not None:
                return self._merge(program)
            if way == OURS:
                return self._keep_ours()
            if way == THEIRS:
                return self._keep_theirs()
        except OSError as error:
            raise Failure(
                Exit.WRONG,
                f"conflict {self._conflict.number} stays: {error.filename}: {error.strerror}",
            ) from None
        also = f", and so does {self.ours}" if self.ours and self.theirs else ""
        return f"{self.name} stays{also}"

    def _keep_ours(self) -> str:
        if self.ours is None:
            if self._conflict.kind != Kind.REMOVE_UPDATE:
                raise self._stays(f"{self._conflict.detail}. Make the change again")
            self._remove_name()
            return f"{self.name} is removed"
        if self.theirs is not None:
            is_there = os.path.lexists(self.theirs)
            if is_there and _is_folder(self.ours) != _is_folder(self.theirs):
                self._remove_name()  # rename(2) would refuse to replace it
            os.replace(self.ours, self.theirs)
        return f"{self.name} is this machine's version"

    def _keep_theirs(self) -> str:
        if self.ours is None:
            return "what others have done stays"
        if self.theirs is None:
            self._remove_name()
            return f"{self.name} is removed"
        if _is_folder(self.ours):
            shutil.rmtree(self.ours)
        else:
            self.ours.unlink(missing_ok=True)
        return f"{self.theirs} stays as others have made it"

    def _remove_name(self) -> None:
        """Others may use a directory of this name by now, so it must be empty."""
        if not os.path.lexists(self.name):
            raise self._stays(f"{self.name} does not exist. If it has another name, remove that")
        if not _is_folder(self.name):
            self.name.unlink()
        elif any(self.name.iterdir()):
            then = OURS if self.ours and self.theirs else BOTH
            reason = f"{self.name} is not empty. If nobody needs it, remove it with rm -r"
            raise self._stays(reason, then)
        else:
            self.name.rmdir()

    def _stays(self, reason: str, then: str = BOTH) -> Failure:
        """What a person must decide or do, and how the conflict is resolved then."""
        return Failure(
            Exit.WRONG,
            f"conflict {self._conflict.number} stays: {reason}, and resolve the conflict with:"
            f" {then}",
        )

    def _merge(self, program: str) -> str:
        """Replace their version by the result of a command, and delete ours."""
        ours, theirs = self.files()
        with tempfile.TemporaryDirectory(prefix="tidefs-merge-") as folder:
            given = [Path(folder, name) for name in (OURS, "base", THEIRS)]
            shutil.copyfile(ours, given[0])
            self._copy_base(given[1])
            shutil.copyfile(theirs, given[2])
            _run([*shlex.split(program), *map(str, given)])
            shutil.copyfile(given[0], theirs)
        ours.unlink()
        return f"{theirs} is the result of {program}"

    def _copy_base(self, path: Path) -> None:
        """The common ancestor, or an empty file."""
        base = self._conflict.base
        try:
            if base:
                shutil.copyfile(base, path)
                return
        except FileNotFoundError:
            pass  # the cache needed room
        path.touch()
        click.echo(
            f"conflict {self._conflict.number}: what both versions were made from was not kept, so"
            " the base is empty",
            err=True,
        )


def _run(words: list[str]) -> None:
    try:
        code = subprocess.run(words, check=False).returncode
    except OSError as error:
        raise Failure(Exit.LACKING, f"{words[0]}: {error.strerror}") from None
    if code:
        raise Failure(Exit.WRONG, f"{words[0]} ended with {code}, so nothing is changed")


def _is_file(path: Path) -> bool:
    return path.is_file() and not path.is_symlink()


def _is_folder(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def _ways(conflict: ConflictEntry) -> str:
    if conflict.ours or conflict.kind == Kind.REMOVE_UPDATE:
        return f"{OURS}|{THEIRS}|{BOTH}"
    return THEIRS


def _described(path: Path | None) -> str:
    if path is None:
        return "-"
    return str(path) if os.path.lexists(path) else f"{path} (it does not exist)"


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
            there = ", ".join(known) if known else f"{count(0, 'conflict')}"
            raise Failure(Exit.WRONG, f"there is no conflict {word}; there are: {there}")
    return [known[word] for word in words]
