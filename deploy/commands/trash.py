"""``tidefs trash``: list, restore and purge deleted files."""

import json
import math
import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import click

from ...fs.errors import TideError
from ...fs.process.quantities import format_size, parse_duration
from ..admin.trash import Found, Item, purge, resolved, search
from ..admin.trash_restore import TreeRestore, create_real_trash, select
from ..console import count, echo, on_one_line, table
from ..exits import Exit, Failure

PATHS_SHOWN = 10

_path = click.argument("path", metavar="PATH", type=click.Path(path_type=Path, readable=False))


def _duration(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    try:
        return None if text is None else parse_duration(text)
    except TideError as error:
        raise click.BadParameter(error.detail) from None


@click.group()
def trash() -> None:
    """List, restore and purge deleted files.

    The subcommands take the original path of the files in a mount. They run with the permissions of
    the calling user, and stay within the volume of that path.
    """


@trash.command("list")
@_path
@click.option("--json", "as_json", is_flag=True, help="Print the list as JSON.")
def list_(path: Path, as_json: bool) -> None:
    """List the files that were deleted or replaced at or below PATH, oldest first.

    PATH is the original path in a mount; it need not exist.
    """
    with _os_errors("the trash cannot be read"):
        found = _search(resolved(path))
        deleted = sorted(_deleted(found), key=lambda one: one.entry.deleted_ns)
        statuses = [(item, status) for item in deleted if (status := _status(item)) is not None]
    if as_json:
        click.echo(json.dumps({"deleted": [_row(*one) for one in statuses]}, indent=2))
    elif statuses:
        heading = ["DELETED", "SIZE", "PATH", "IN THE TRASH"]
        click.echo("\n".join(table([heading, *(_cells(*one) for one in statuses)])))
    else:
        echo(f"the trash has nothing from {path}")


@trash.command()
@_path
@click.option(
    "--to",
    "target",
    metavar="TARGET",
    type=click.Path(path_type=Path, readable=False),
    help="Restore to the path TARGET. Default: the original path.",
)
@click.option(
    "--within",
    "within_ms",
    metavar="TIME",
    callback=_duration,
    help="Restore everything that any process deleted within TIME, such as 10m, before the last"
    " deletion. Cannot be combined with --all.",
)
@click.option(
    "--all",
    "everything",
    is_flag=True,
    help="Restore the latest version of every deleted file and directory at or below PATH."
    " Cannot be combined with --within.",
)
def restore(path: Path, target: Path | None, within_ms: int | None, everything: bool) -> None:
    """Undo the last deletion at PATH: restore the file or tree that one process removed.

    PATH is the original path in a mount; it need not exist. Existing files are never replaced. If
    the command is interrupted, repeat it.
    """
    if everything and within_ms is not None:
        raise click.UsageError("give either --all or --within")
    with _os_errors("the trash cannot be read"):
        path = resolved(path)
        target = path if target is None else resolved(target)
        found = _search(path)
        within_s = math.inf if everything else None if within_ms is None else within_ms / 1000
        chosen = select(found.items, path, within_s=within_s)
        if target == path and create_real_trash(chosen):
            found = _search(path)
            chosen = select(found.items, path, within_s=within_s)
    if not chosen:
        raise Failure(
            Exit.FAILURE,
            f"the trash has nothing to restore at {path}: give the original path of the files, as"
            " `tidefs trash list` shows it",
        )
    with _os_errors("the rest is still in the trash: remove the cause, and repeat the command"):
        work = TreeRestore(found.items, chosen, path, target, _progress("restored"))
        work.run()
    click.echo(f"restored {count(work.restored, 'name')} at {target}")
    if work.copies:
        click.echo(
            f"{count(len(work.copies), 'file was', 'files were')} copied: the target is in another"
            " volume or mode, or the mount is weakly connected"
        )
    if others := len(_deleted(found)) - len(chosen):
        click.echo(
            f"{count(others, 'earlier deletion stays', 'earlier deletions stay')} in the trash:"
            f" see `tidefs trash list {path}`, and the option --within"
        )
    if work.refused:
        echo(f"permission denied: {_some(work.refused)}")
    if work.conflicts:
        raise Failure(
            Exit.FAILURE,
            f"{count(len(work.conflicts), 'name exists', 'names exist')}, and the deleted versions"
            f" stay in the trash: {_some(work.conflicts)}; rename the existing ones and repeat the"
            " command, or restore with --to",
        )
    if found.denied or work.refused:
        raise Failure(Exit.PARTIAL, "some names stay in the trash: repeat the command as root")


@trash.command()
@_path
def empty(path: Path) -> None:
    """Permanently purge everything that was deleted at or below PATH.

    PATH is the original path in a mount; it need not exist. A purge cannot be undone.
    """
    with _os_errors("the trash cannot be read"):
        found = _search(resolved(path))
    purged, kept = purge(found, _progress("purged"))
    click.echo(f"purged {count(purged, 'name')} from the trash")
    if kept or found.denied:
        raise Failure(
            Exit.PARTIAL,
            f"{count(kept + len(found.denied), 'name stays', 'names stay')} in the trash: repeat"
            " the command as the owner or as root, on a mount that may write",
        )


def _search(path: Path) -> Found:
    """Search the trash, and report the parts that could not be searched."""
    found = search(path, _progress("found"))
    for directory in found.denied:
        echo(f"{on_one_line(str(directory))}: permission denied")
    for older in found.unindexed:
        echo(f"{on_one_line(str(older))} is from release 0.2, and is left out: use ls, mv and rm")
    return found


def _some(paths: list[Path]) -> str:
    shown = [on_one_line(str(one)) for one in paths[:PATHS_SHOWN]]
    return ", ".join(shown) + ", ..." * (len(paths) > len(shown))


def _deleted(found: Found) -> list[Item]:
    return [item for item in found.items if item.entry.is_deleted]


def _status(item: Item) -> os.stat_result | None:
    """Return the status of an item; None if it was purged or its directory is not searchable."""
    with suppress(FileNotFoundError, PermissionError):
        return item.path.lstat()
    return None


def _row(item: Item, status: os.stat_result) -> dict[str, object]:
    is_directory = stat.S_ISDIR(status.st_mode)
    return {
        "path": _text(item.original),
        "in_trash": _text(item.path),
        "deleted_ns": status.st_ctime_ns,
        "directory": is_directory,
        "replaced": item.entry.is_replaced,
        "bytes": 0 if is_directory else status.st_size,
    }


def _cells(item: Item, status: os.stat_result) -> list[str]:
    is_directory = stat.S_ISDIR(status.st_mode)
    return [
        time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(status.st_ctime)),
        "-" if is_directory else format_size(status.st_size),
        on_one_line(_text(item.original)) + "/" * is_directory,
        on_one_line(_text(item.path)),
    ]


def _text(path: Path) -> str:
    return os.fsencode(path).decode(errors="backslashreplace")


def _progress(verb: str) -> Callable[[int], None]:
    """A function that prints a count once a second."""
    next_s = time.monotonic() + 1

    def show(names: int) -> None:
        nonlocal next_s
        if time.monotonic() >= next_s:
            next_s = time.monotonic() + 1
            echo(f"{verb} {count(names, 'name')} ...")

    return show


@contextmanager
def _os_errors(consequence: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        name = on_one_line(str(error.filename2 or error.filename or ""))
        raise Failure(Exit.FAILURE, f"{name}: {error.strerror or error}; {consequence}") from None
