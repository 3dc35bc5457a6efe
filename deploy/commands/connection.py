"""``tidefs disconnect`` and ``tidefs reconnect``: a mount works without its servers, and with them
again."""

import json

import click
import trio
from msgspec.structs import asdict

from ...client.coda.disconnected.connectivity import Order, State
from ...fs.messages.mount import (
    ConflictEntry,
    ConnectionStatus,
    GetConnection,
    GetPlan,
    OrderConnection,
    PlannedChange,
)
from ...fs.process.quantities import format_size
from ..admin.conflict_list import conflict_lines, conflicts_after
from ..admin.connection_words import in_words, waiting
from ..admin.mount_client import MountClient, with_mount
from ..console import count, say
from ..exits import Exit, Failure
from .mount_argument import mount_argument

POLL_S = 0.2
SILENT_S = 10.0
"""So long ``reconnect`` waits for a server to answer."""
REPORT_EACH = 10
"""One poll in so many may report the progress: every two seconds."""

_as_json = click.option("--json", "as_json", is_flag=True, help="Print it as JSON.")


@click.command()
@mount_argument
@click.option(
    "--weak",
    is_flag=True,
    help="Still read from the servers what is not on this machine, and send changes slowly.",
)
@_as_json
def disconnect(mount_point: str, weak: bool, as_json: bool) -> None:
    """Let the mount on MOUNT work without its servers, until `tidefs reconnect`.

    Only a mount in mode coda can do that. Changes are kept on this machine.
    """
    order = Order.WEAK if weak else Order.DISCONNECT

    async def work(mount: MountClient) -> ConnectionStatus:
        return await mount.ask(OrderConnection(order.value))

    status = with_mount(mount_point, work)
    if as_json:
        click.echo(json.dumps(asdict(status), indent=2))
        return
    click.echo(f"{mount_point}: {in_words(status)}")
    click.echo(f"connect it again with: tidefs reconnect {mount_point}")


@click.command()
@mount_argument
@click.option("--plan", "only_plan", is_flag=True, help="Show what would be sent, and do nothing.")
@_as_json
def reconnect(mount_point: str, only_plan: bool, as_json: bool) -> None:
    """Let the mount on MOUNT use its servers again, and send them all changes that wait.

    The command returns when everything is sent. If it is interrupted, the mount continues.
    """
    if only_plan:
        _print_plan(mount_point, with_mount(mount_point, _plan), as_json=as_json)
        return
    waited, status, conflicts = with_mount(mount_point, _reconnect)
    if as_json:
        told = {**asdict(status), "new_conflicts": [asdict(one) for one in conflicts]}
        click.echo(json.dumps(told, indent=2))
        return
    sent = f" ({count(waited, 'change')})" if waited else ""
    click.echo(f"{mount_point}: {status.state}, and everything is sent{sent}")
    if conflicts:
        click.echo(f"{count(len(conflicts), 'change')} met others, and both versions were kept:")
        click.echo("\n".join(conflict_lines(conflicts)))
        click.echo(f"resolve them with: tidefs conflicts resolve {mount_point} NUMBER ...")


async def _reconnect(mount: MountClient) -> tuple[int, ConnectionStatus, list[ConflictEntry]]:
    """How many changes were waiting; the connection when all are sent; the conflicts that arose."""
    known = max((one.number for one in await conflicts_after(mount, 0)), default=0)
    waited = (await mount.ask(OrderConnection(Order.NONE.value))).changes
    began, polls, reported = trio.current_time(), 0, ""
    while True:
        status = await mount.ask(GetConnection())
        if status.state == State.CONNECTED.value and not status.changes:
            return waited, status, await conflicts_after(mount, known)
        if status.state != State.DISCONNECTED.value:
            began = trio.current_time()
        elif trio.current_time() - began > SILENT_S:
            raise _unreachable(mount.point, status)
        polls += 1
        text = f"{status.state}, {count(status.changes, 'change')} to send"
        if polls % REPORT_EACH == 0 and text != reported:
            reported = text
            say(f"{text} ...")
        await trio.sleep(POLL_S)


def _unreachable(point: str, status: ConnectionStatus) -> Failure:
    reason = f" ({status.trouble})" if status.trouble else ""
    return Failure(
        Exit.UNREACHABLE,
        f"{point}: no server answers{reason}; {waiting(status)}. The mount connects again by itself"
        " as soon as one does",
    )


async def _plan(mount: MountClient) -> list[PlannedChange]:
    planned: list[PlannedChange] = []
    while True:
        part = await mount.ask(GetPlan(len(planned)))
        planned += part.changes
        if part.end:
            return planned


def _print_plan(mount_point: str, planned: list[PlannedChange], *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps({"changes": [asdict(one) for one in planned]}, indent=2))
        return
    for one in planned:
        click.echo(f"{one.what}  (conflict: {one.conflict})" if one.conflict else one.what)
    conflicts = sum(1 for one in planned if one.conflict)
    size = format_size(sum(one.bytes for one in planned))
    click.echo(
        f"{count(len(planned), 'change')} would be sent ({size}), with"
        f" {count(conflicts, 'conflict')}; send them with: tidefs reconnect {mount_point}"
    )
