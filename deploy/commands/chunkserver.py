"""``tidefs chunkserver``: show and change the chunkservers while the cluster is in use."""

import json

import click

from ...fs.process.quantities import format_size
from ..admin import chunkserver_commands as commands
from ..admin.chunkserver_view import ChunkserverReport, reports
from ..admin.sources import HELP
from ..admin.target import Target
from ..console import table
from ..exits import Exit, Failure

HEADING = ["NAME", "ID", "STATE", "USED", "SPACE", "CHUNKS", "LABELS", "HOST"]

_source = click.argument("source", metavar="SOURCE")
_servers = click.argument("servers", metavar="NAME|ID...", nargs=-1, required=True)


@click.group(
    "chunkserver",
    help="Show and change the chunkservers, which store the bytes of files. The file system stays"
    " in use meanwhile.\n\nLabels say which of them may fail together: the copies of a chunk are"
    " put into different racks if servers have a label such as rack=a.\n\n"
    f"SOURCE is {HELP}. A chunkserver on another machine is named HOST:chunk-1, or just HOST."
    "\n\n`tidefs chunkserver --config FILE` runs one in the foreground, for a"
    " service manager.",
)
def chunkserver() -> None:
    """The subcommands are below."""


@chunkserver.command("list", short_help="Show use, labels and state of each chunkserver")
@_source
@click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")
def list_(source: str, as_json: bool) -> None:
    """Show use, labels and state of each chunkserver."""
    found = reports(Target(source))
    if as_json:
        built = {"chunkservers": [one.as_builtins() for one in found]}
        click.echo(json.dumps(built, indent=2))
    else:
        click.echo("\n".join(table([HEADING, *(_row(one) for one in found)])))


@chunkserver.command("add", short_help="Create and start chunkservers: add DIR --label rack=b")
@_source
@click.option(
    "--count",
    "number",
    type=int,
    default=1,
    show_default=True,
    metavar="N",
    help="How many chunkservers to create.",
)
@click.option(
    "--label",
    "labels",
    multiple=True,
    metavar="KEY=VALUE",
    help="What they may fail together with, such as rack=b. Repeat the option for other keys.",
)
def add(source: str, number: int, labels: tuple[str, ...]) -> None:
    """Create and start new chunkservers in the directory of a cluster.

    Chunks are moved there in the background, until all chunkservers are equally full.
    """
    target = Target(source)
    if target.cluster is None:
        raise Failure(
            Exit.USAGE,
            "give the folder of a cluster on this machine; on another machine, `tidefs invite` and"
            " `tidefs join` add a chunkserver",
        )
    _tell(commands.add(target, target.cluster, number, labels))


@chunkserver.command("drain", short_help="Move everything away from chunkservers")
@_source
@_servers
@click.option("--undo", is_flag=True, help="Use them again. What was moved away stays there.")
def drain(source: str, servers: tuple[str, ...], undo: bool) -> None:
    """Move everything away from chunkservers, and wait until they are empty.

    If the command is interrupted, the cluster continues. Repeat it to wait again.
    """
    target = Target(source)
    _tell((commands.undo_drain if undo else commands.drain)(target, servers))


@chunkserver.command("remove", short_help="Stop and forget chunkservers that are empty or lost")
@_source
@_servers
def remove(source: str, servers: tuple[str, ...]) -> None:
    """Stop and forget chunkservers that were drained, or are gone for good.

    It is refused while one of them may have the last copy of anything.
    """
    _tell(commands.remove(Target(source), servers))


def _tell(sentences: list[str]) -> None:
    click.echo("\n".join(sentences))


def _row(one: ChunkserverReport) -> list[str]:
    used = one.total_bytes - one.free_bytes
    return [
        one.name or "-",
        one.id,
        one.state,
        f"{100 * used // one.total_bytes} %" if one.total_bytes else "-",
        format_size(one.total_bytes) if one.total_bytes else "-",
        f"{one.chunks:,}",
        " ".join(one.labels) or "-",
        one.host or "-",
    ]
