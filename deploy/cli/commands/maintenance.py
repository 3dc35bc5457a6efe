"""``tidefs maintenance``: take servers down for a limited time without re-replication."""

import click

from ....fs.escapes import on_one_line
from ....fs.ids import ServerId, server_name
from ....fs.messages.maintenance import DURATION_MAX_MS, DURATION_MIN_MS, ServerWindow
from ....fs.process.quantities import format_clock
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target
from ...admin.servers import maintenance as admin
from ...terminal.console import shell_word, table
from .common import as_duration, json_option, print_json, source_argument

HEADING = ["ROLE", "NAME", "ID", "HOST", "STATE", "REMAINING"]


def _duration(context: click.Context, parameter: click.Parameter, text: str) -> int:
    duration_ms = as_duration(context, parameter, text) or 0
    if not DURATION_MIN_MS <= duration_ms <= DURATION_MAX_MS:
        raise click.BadParameter("a maintenance window lasts from 1s to 7d")
    return duration_ms


@click.group(
    "maintenance",
    help="Take servers down for a limited time, such as a reboot, without re-replication.\n\nHOST"
    " is a host name or an IP address, and stands for all servers on that machine. SERVER is a"
    f" name such as chunk-2, an id, or an id prefix.\n\nSOURCE is {HELP}.",
)
def maintenance() -> None:
    """The command group. Its help text is in the decorator."""


@maintenance.command("start", short_help="Put servers in maintenance: start SOURCE HOST --for 30m")
@source_argument
@click.argument("servers", metavar="HOST|SERVER...", nargs=-1, required=True)
@click.option(
    "--for",
    "duration_ms",
    default="30m",
    show_default=True,
    metavar="DURATION",
    callback=_duration,
    help="The time limit of the maintenance, from 1s to 7d. Repeat the command to set a new limit.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Start the maintenance even if stopping these servers makes data unavailable or leaves no"
    " majority of metaservers.",
)
def start(source: str, servers: tuple[str, ...], duration_ms: int, force: bool) -> None:
    """Put servers in maintenance, so that their downtime causes no re-replication.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). HOST is a
    host name or IP address, and selects all servers on that machine. SERVER is a name such as
    chunk-2, an id, or an id prefix.

    If the leader is among the servers, the leadership is transferred. The servers keep running:
    stop them or reboot their machine afterwards.
    """
    target = Target(source)
    admin.start(target, servers, duration_ms, force=force)
    _show(target, admin.in_maintenance(target))
    click.echo(
        "these servers can be stopped; afterwards: tidefs maintenance stop"
        f" {shell_word(target.name)}"
    )


@maintenance.command("stop", short_help="End maintenance before its time limit")
@source_argument
@click.argument("servers", metavar="[HOST|SERVER]...", nargs=-1)
def stop(source: str, servers: tuple[str, ...]) -> None:
    """End the maintenance of servers before its time limit.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated). HOST is a
    host name or IP address, and selects all servers on that machine. SERVER is a name such as
    chunk-2, an id, or an id prefix. Default: all servers.
    """
    target = Target(source)
    ended = admin.stop(target, servers)
    for window in ended:
        state = "" if window.is_up else "; the server is still down"
        click.echo(f"the maintenance of {admin.title(target, window)} has ended{state}")
    if not ended:
        click.echo(f"{'none of these servers' if servers else 'no server'} is in maintenance")


@maintenance.command("list", short_help="Show the servers in maintenance")
@source_argument
@json_option
def list_(source: str, as_json: bool) -> None:
    """List the servers in maintenance, with their remaining time.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).
    """
    target = Target(source)
    found = admin.in_maintenance(target)
    if as_json:
        print_json({"maintenance": [_fields(target, window) for window in found]})
    else:
        _show(target, found)


def _fields(target: Target, window: ServerWindow) -> dict[str, str | int]:
    return {
        "role": window.role,
        "name": admin.name_of(target, window),
        "id": server_name(ServerId(window.server)),
        "host": window.host,
        "state": "up" if window.is_up else "down",
        "remaining_s": _remaining_s(window),
    }


def _remaining_s(window: ServerWindow) -> int:
    return -(-window.remaining_ms // 1000)


def _show(target: Target, found: list[ServerWindow]) -> None:
    rows = [_row(target, window) for window in found]
    click.echo("\n".join(table([HEADING, *rows])) if rows else "no server is in maintenance")


def _row(target: Target, window: ServerWindow) -> list[str]:
    *texts, _ = _fields(target, window).values()
    remaining = format_clock(_remaining_s(window), with_hours=True)
    return [*(on_one_line(str(text)) or "-" for text in texts), remaining]
