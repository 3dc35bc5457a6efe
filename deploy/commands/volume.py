"""``tidefs volume``: manage subtrees with their own quota, replica count and mode."""

from collections.abc import Callable
from typing import Any

import click

from ...client.modes import DEFAULT_MODE
from ...fs.errors import TideError
from ...fs.process.quantities import (
    UNIT_WORDS,
    format_size,
    in_largest_unit,
    parse_duration,
    parse_size,
)
from ..admin.leader.sources import HELP
from ..admin.leader.target import Target
from ..admin.results import Volume
from ..api.admin.commands import with_session
from ..console import count, table
from ..exits import Exit, Failure
from .common import as_json_fields, json_option, print_json, print_lines, source_argument
from .mode_choice import ModeChoice

NONE = "none"
"""The value that removes a setting."""
HEADING = ["NAME", "USED", "QUOTA", "FILES", "OF", "COPIES", "MODE", "WHERE"]


def bytes_or_none(context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    """Parse a size option; ``none`` gives 0."""
    if text is None or text == NONE:
        return None if text is None else 0
    try:
        size_bytes = parse_size(text)
    except TideError as error:
        raise click.BadParameter(f"{error.detail}, or {NONE}") from None
    if not size_bytes:
        raise click.BadParameter(f"nothing could be stored; use {NONE} to remove the quota")
    return _storable(size_bytes)


def number_or_none(context: click.Context, option: click.Parameter, text: str | None) -> int | None:
    """Parse a count option; ``none`` gives 0."""
    if text is None or text == NONE:
        return None if text is None else 0
    digits = text.replace(",", "").replace("_", "")
    if not digits.isdecimal() or not int(digits):
        raise click.BadParameter(f"{text!r} is not a number above 0, nor {NONE}")
    return _storable(int(digits))


def _storable(amount: int) -> int:
    if amount >= 1 << 63:
        raise click.BadParameter(f"the value is too large; use {NONE} for no limit")
    return amount


def _time(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None or text in (NONE, "off"):
        return None if text is None else 0
    try:
        return parse_duration(text)
    except TideError as error:
        raise click.BadParameter(f"{error.detail}, or {NONE}") from None


_name = click.argument("name", metavar="NAME")
_nowhere = click.option(
    "--detached",
    "--nowhere",
    "nowhere",
    is_flag=True,
    help="Attach the volume to no directory. Its files are preserved, but have no path in the"
    " directory tree.",
)


def _settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options for the settings of a volume to a command."""
    for option in (
        click.option(
            "--mode",
            type=ModeChoice(NONE),
            help="The consistency mode of mounts that do not choose one;"
            f" {NONE}: the default, {DEFAULT_MODE}.",
        ),
        click.option(
            "--replicas",
            "--copies",
            "replicas",
            metavar="N",
            callback=number_or_none,
            help=f"The number of replicas of each chunk in the volume; {NONE}: the replica count"
            " of the cluster.",
        ),
        click.option(
            "--files",
            "inodes_max",
            metavar="N",
            callback=number_or_none,
            help=f"The maximum number of files and directories in the volume; {NONE}: no limit.",
        ),
        click.option(
            "--quota",
            "bytes_max",
            metavar="SIZE",
            callback=bytes_or_none,
            help=f"The maximum data in the volume, such as 10GiB, counting one replica; {NONE}: no"
            " limit.",
        ),
    ):
        command = option(command)
    return command


def _chosen(mode: str | None, **numbers: int | None) -> dict[str, Any]:
    return {"mode": "" if mode == NONE else mode, **numbers}


@click.group(
    "volume",
    help="Create and change volumes.\n\nA volume is a subtree with its own quota, replica count"
    " and consistency mode. Files cannot be renamed into or out of a volume: mv copies them"
    f" instead.\n\nSOURCE is {HELP}. The cluster must be running.",
)
def volume() -> None:
    """The command group. Its help text is in the decorator."""


@volume.command(
    "create", short_help="Create a volume: tidefs volume create DIR projects --quota 10GiB"
)
@source_argument
@_name
@click.option(
    "--at",
    "path",
    metavar="PATH",
    help="The path of the volume from the root of the file system; it must not exist yet (default:"
    " /NAME).",
)
@_nowhere
@_settings
def create(source: str, name: str, path: str | None, nowhere: bool, **chosen: Any) -> None:
    """Create the volume NAME.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    By default, the volume has no quota, and uses the replica count of the cluster and the default
    consistency mode.
    """
    if nowhere:
        _check_location(path, nowhere)
    settings = _chosen(**chosen)
    made = with_session(
        Target(source),
        lambda admin: admin.create_volume(name, path=path, detached=nowhere, **settings),
    )
    click.echo(f"created {_sentence(made)}")


@volume.command("list", short_help="List the volumes and their usage")
@source_argument
@json_option
def list_(source: str, as_json: bool) -> None:
    """List the volumes with their usage, quota and settings.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    The column WHERE has the path of each volume. It shows `nowhere` for a detached volume, and `-`
    if the limited access of this machine hides the path.
    """
    found = with_session(Target(source), lambda admin: admin.list_volumes())
    if as_json:
        rows = [as_json_fields(one, replicas="copies") for one in found]
        for row in rows:
            del row["inode"]  # only the library reports it
        print_json({"volumes": rows})
    else:
        print_lines(table([HEADING, *(_row(one) for one in found)]))


@volume.command(
    "set", short_help="Change the mode, replica count, quota or trash retention of a volume"
)
@source_argument
@_name
@_settings
@click.option(
    "--trash",
    "trash_ms",
    metavar="TIME",
    callback=_time,
    help="How long deleted files are retained in .trash, such as 7d (initially 1d), rounded up to"
    f" whole seconds; {NONE} or off disables the trash.",
)
def set_(source: str, name: str, trash_ms: int | None, **chosen: Any) -> None:
    """Change the settings of the volume NAME.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    Omitted settings are unchanged. Replicas are added or deleted in the background.
    """
    if trash_ms is not None:
        target, seconds = Target(source), -(-trash_ms // 1000)  # rounded up: 0 disables the trash
        with_session(target, lambda admin: admin.set_trash_retention(name, seconds))
        how = f"for {_exact_duration(seconds)}" if seconds else "no more"
        click.echo(f"volume {name} keeps deleted files {how}")
    if any(value is not None for value in chosen.values()):
        _change(source, name, _chosen(**chosen))
    elif trash_ms is None:
        raise Failure(
            Exit.USAGE, "nothing to change: give --mode, --replicas, --quota, --files or --trash"
        )


@volume.command("quota", short_help="Change the quota of a volume")
@source_argument
@_name
@click.argument("bytes_max", metavar="SIZE", callback=bytes_or_none)
def quota(source: str, name: str, bytes_max: int) -> None:
    """Set the space quota of the volume NAME.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). SIZE is
    the maximum data in the volume, such as 10GiB, counting one replica; `none` removes the limit.

    A quota below the current usage deletes nothing, but files cannot grow until enough data is
    deleted.
    """
    _change(source, name, {"bytes_max": bytes_max})


@volume.command("mount", short_help="Move a volume to another path, or out of the tree")
@source_argument
@_name
@click.argument("path", metavar="[PATH]", required=False)
@_nowhere
def mount(source: str, name: str, path: str | None, nowhere: bool) -> None:
    """Move the volume NAME with all its files to another path, or detach it.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). PATH
    starts at the root of the file system, and must not exist yet. Give either PATH or --detached.
    """
    _check_location(path, nowhere)
    moved = with_session(Target(source), lambda admin: admin.move_volume(name, path))
    click.echo(_sentence(moved))


@volume.command("remove", short_help="Delete a volume; --force: with all its files")
@source_argument
@_name
@click.option(
    "--force", is_flag=True, help="Delete the volume even if it is not empty, with all its files."
)
def remove(source: str, name: str, force: bool) -> None:
    """Delete the volume NAME, with its snapshots and its trash.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    The volume must be empty, unless --force is given. With --force, its files are deleted in the
    background; `tidefs volume list` shows how many remain. Volumes nested in it are preserved and
    become detached.
    """
    with_session(Target(source), lambda admin: admin.remove_volume(name, force=force))
    click.echo(f"volume {name} is " + ("being deleted" if force else "removed"))


def _exact_duration(seconds: int) -> str:
    """Format a duration in the largest unit that needs no rounding."""
    amount, unit = in_largest_unit(seconds * 1000, UNIT_WORDS, exact=True)
    return count(int(amount), unit)


def _check_location(path: str | None, nowhere: bool) -> None:
    if nowhere == (path is not None):
        raise Failure(Exit.USAGE, "give either a PATH in the file system or --detached")


def _change(source: str, name: str, settings: dict[str, Any]) -> None:
    changed = with_session(Target(source), lambda admin: admin.set_volume(name, **settings))
    click.echo(_sentence(changed))


def _sentence(one: Volume) -> str:
    where = f"at {one.path}" if one.path else "in no directory"
    quota = f", {format_size(one.bytes_max)} at most" if one.bytes_max else ""
    return f"volume {one.name} {where}{quota}"


def _row(one: Volume) -> list[str]:
    where = (one.path or "nowhere") if one.path_known else "-"
    return [
        one.name,
        format_size(one.stored_bytes),
        format_size(one.bytes_max) if one.bytes_max else "-",
        f"{one.inodes:,}",
        f"{one.inodes_max:,}" if one.inodes_max else "-",
        str(one.replicas or "-"),
        one.mode or "-",
        "being deleted" if one.removed else where,
    ]
