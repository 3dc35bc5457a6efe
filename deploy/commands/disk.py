"""``tidefs disk``: show and change the disks of chunkservers while the cluster is in use."""

import json

import click
import msgspec

from ...fs.process.quantities import format_size
from ..admin.disks import DiskCommands, DiskReport, reports
from ..admin.sources import HELP
from ..admin.target import Target
from ..confirmation import confirm
from ..console import on_one_line, table

HEADING = ["CHUNKSERVER", "HOST", "PATH", "STATE", "USED", "SPACE", "CHUNKS", "CAUSE"]

_source = click.argument("source", metavar="SOURCE")
_chunkserver = click.argument("chunkserver", metavar="CHUNKSERVER")
_path = click.argument("path", metavar="PATH")


@click.group(
    "disk",
    help="Show and change the disks of chunkservers. The file system stays in use meanwhile.\n\n"
    f"SOURCE is {HELP}. CHUNKSERVER is a name, an id, or the beginning of an id. PATH is the"
    " absolute path of a directory on the machine of the chunkserver.",
)
def disk() -> None:
    """The subcommands are below."""


@disk.command("list", short_help="Show state and use of all disks of the cluster")
@_source
@click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")
def list_(source: str, as_json: bool) -> None:
    """Show state and use of all disks of the cluster."""
    found = reports(Target(source))
    if as_json:
        click.echo(json.dumps({"disks": msgspec.to_builtins(found)}, indent=2))
    else:
        click.echo("\n".join(table([HEADING, *(_row(one) for one in found)])))


@disk.command("add", short_help="Add an empty directory as a disk, or use a failed disk again")
@_source
@_chunkserver
@_path
def add(source: str, chunkserver: str, path: str) -> None:
    """Add an empty directory as a disk, or use a failed disk again after its repair.

    The directory must exist and belong to the user who runs the chunkserver.
    """
    click.echo(DiskCommands(Target(source), chunkserver, path).add())


@disk.command("drain", short_help="Move all replicas to the other disks of the chunkserver")
@_source
@_chunkserver
@_path
@click.option("--undo", is_flag=True, help="End the drain. Moved replicas do not return.")
def drain(source: str, chunkserver: str, path: str, undo: bool) -> None:
    """Move all replicas to the other disks of the chunkserver, and wait until the disk is empty.

    The drain continues if the command is interrupted or the chunkserver restarts. Repeat the
    command to wait again.
    """
    commands = DiskCommands(Target(source), chunkserver, path)
    click.echo(commands.undo_drain() if undo else commands.drain())


@disk.command("remove", short_help="Remove an empty or failed disk")
@_source
@_chunkserver
@_path
@click.option("--yes", is_flag=True, help="Do not ask, even if files lose their last replica.")
def remove(source: str, chunkserver: str, path: str, yes: bool) -> None:
    """Remove an empty or failed disk.

    If a failed disk may have the last replica of a file, the command asks first.
    """

    def confirm_loss(loss: str) -> None:
        warning = f"{loss}. Without the disk, those bytes are lost; a repair keeps them."
        confirm([warning], yes=yes, question="Remove the disk?")

    click.echo(DiskCommands(Target(source), chunkserver, path).remove(confirm_loss))


def _row(one: DiskReport) -> list[str]:
    used = one.total_bytes - one.free_bytes
    cells = [
        one.chunkserver or one.chunkserver_id,
        one.host or "-",
        one.path or "-",
        one.state,
        f"{100 * used // one.total_bytes} %" if one.total_bytes else "-",
        format_size(one.total_bytes) if one.total_bytes else "-",
        f"{one.chunks:,}" if one.total_bytes else "-",
        one.cause,
    ]
    return [on_one_line(cell) for cell in cells]
