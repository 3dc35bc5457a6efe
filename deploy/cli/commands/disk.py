"""``tidefs disk``: show and change the disks of chunkservers while the cluster is in use."""

import click
import msgspec

from ....fs.escapes import on_one_line
from ....fs.messages.disks import DiskAction
from ....fs.process.quantities import format_size
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target
from ...admin.servers.disks import DiskCommands, DiskReport, reports
from ...terminal.console import confirmed, table
from .common import json_option, print_json, print_lines, source_argument, yes_option

HEADING = ["CHUNKSERVER", "HOST", "PATH", "STATE", "USED", "SPACE", "CHUNKS", "CAUSE"]

_chunkserver = click.argument("chunkserver", metavar="CHUNKSERVER")
_path = click.argument("path", metavar="PATH")


@click.group(
    "disk",
    help="List, add, adopt, drain and remove the disks of chunkservers while the cluster is in"
    f" use.\n\nSOURCE is {HELP}. CHUNKSERVER is a name, an id, or an id prefix. PATH is the"
    " absolute path of a directory on the machine of the chunkserver.",
)
def disk() -> None:
    """The command group. Its help text is in the decorator."""


@disk.command("list", short_help="List all disks with their state and usage")
@source_argument
@json_option
def list_(source: str, as_json: bool) -> None:
    """List all disks of the cluster with their state and space usage.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    """
    found = reports(Target(source))
    if as_json:
        print_json({"disks": msgspec.to_builtins(found)})
    else:
        print_lines(table([HEADING, *(_row(report) for report in found)]))


@disk.command("add", short_help="Add an empty directory as a disk, or use a failed disk again")
@source_argument
@_chunkserver
@_path
def add(source: str, chunkserver: str, path: str) -> None:
    """Add an empty directory as a disk, or return a repaired disk to service.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    CHUNKSERVER is the name, host, id or id prefix of a chunkserver. PATH is the absolute path of
    the directory of the disk, on the machine of that chunkserver.

    The directory must exist and belong to the user who runs the chunkserver.
    """
    click.echo(DiskCommands(Target(source), chunkserver, path).add())


@disk.command("adopt", short_help="Take over the disk of another chunkserver, with its replicas")
@source_argument
@_chunkserver
@_path
def adopt(source: str, chunkserver: str, path: str) -> None:
    """Give a chunkserver the disk of another chunkserver of the cluster, with its replicas.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    CHUNKSERVER is the name, host, id or id prefix of the new owner. PATH is the absolute path of
    the directory of the disk, on the machine of that chunkserver.

    The former owner must be down, or have reported the disk as failed. It cannot use the disk
    afterwards.
    """
    click.echo(DiskCommands(Target(source), chunkserver, path).add(DiskAction.ADOPT))


@disk.command("drain", short_help="Move all replicas to the other disks of the chunkserver")
@source_argument
@_chunkserver
@_path
@click.option(
    "--undo", is_flag=True, help="Cancel the drain. Replicas that were moved are not moved back."
)
def drain(source: str, chunkserver: str, path: str, undo: bool) -> None:
    """Move all replicas of a disk to the other disks of its chunkserver, and wait for completion.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    CHUNKSERVER is the name, host, id or id prefix of a chunkserver. PATH is the absolute path of
    the directory of the disk, on the machine of that chunkserver.

    The drain continues if the command is interrupted or the chunkserver restarts. Repeat the
    command to wait again.
    """
    commands = DiskCommands(Target(source), chunkserver, path)
    click.echo(commands.undo_drain() if undo else commands.drain())


@disk.command("remove", short_help="Remove an empty or failed disk")
@source_argument
@_chunkserver
@_path
@yes_option
def remove(source: str, chunkserver: str, path: str, yes: bool) -> None:
    """Remove an empty or failed disk.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    CHUNKSERVER is the name, host, id or id prefix of a chunkserver. PATH is the absolute path of
    the directory of the disk, on the machine of that chunkserver.

    If a failed disk may hold the last replica of a chunk, the command asks for confirmation.
    """
    commands = DiskCommands(Target(source), chunkserver, path)
    click.echo(confirmed(lambda agreed: commands.remove(yes=agreed), yes=yes))


def _row(report: DiskReport) -> list[str]:
    used = report.total_bytes - report.free_bytes
    cells = [
        report.chunkserver or report.chunkserver_id,
        report.host or "-",
        report.path or "-",
        report.state,
        f"{100 * used // report.total_bytes} %" if report.total_bytes else "-",
        format_size(report.total_bytes) if report.total_bytes else "-",
        f"{report.chunks:,}" if report.total_bytes else "-",
        report.cause,
    ]
    return [on_one_line(cell) for cell in cells]
