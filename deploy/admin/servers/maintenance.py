"""Starting and stopping maintenance, for servers that are named by host, name or id."""

from collections.abc import Sequence

from ....fs.errors import Code, TideError
from ....fs.escapes import on_one_line
from ....fs.ids import ServerId, server_name
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.messages.locations import ServerAddress
from ....fs.messages.maintenance import (
    ListMaintenance,
    ServerWindow,
    StartMaintenance,
    StopMaintenance,
)
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ..leader.leader_client import call_leader
from ..leader.target import Target
from .membership import transfer_leadership

TRANSFER_TIMEOUT_MS = 30_000


def start(target: Target, selectors: Sequence[str], duration_ms: int, *, force: bool) -> None:
    """Put servers in maintenance, and move the leadership away from them."""
    chosen = _find(target, _servers(target), selectors)
    try:
        windows = call_leader(
            target, StartMaintenance([window.server for window in chosen], duration_ms, force)
        )
    except TideError as error:
        if error.code is not Code.IN_USE:
            raise
        raise Failure(
            Exit.FAILURE,
            f"maintenance is refused: {target.with_names(error.detail)}. Start or add other"
            " servers, end another maintenance, or accept the outage with --force",
        ) from None
    for risk in windows.risks:
        echo(f"warning: {target.with_names(risk)}")
    if windows.successor:
        transfer_leadership(target, windows.successor, TRANSFER_TIMEOUT_MS)
        successor = next(window for window in windows.servers if window.server == windows.successor)
        echo(f"{title(target, successor)} leads now")


def stop(target: Target, selectors: Sequence[str]) -> list[ServerWindow]:
    """End the maintenance of the given servers, or of all. Returns the servers that were
    affected."""
    servers = _servers(target)
    chosen = _find(target, servers, selectors) if selectors else servers
    ending = [window for window in chosen if window.remaining_ms]
    if ending:
        call_leader(target, StopMaintenance([window.server for window in ending]))
    return ending


def in_maintenance(target: Target) -> list[ServerWindow]:
    """The servers in maintenance."""
    return [window for window in _servers(target) if window.remaining_ms]


def name_of(target: Target, window: ServerWindow) -> str:
    """The unique name of a server; empty: it has none."""
    return target.servers(window.role).label(window.server)


def title(target: Target, window: ServerWindow) -> str:
    """Format the name and host of a server for a message."""
    name = name_of(target, window) or f"{window.role} {server_name(ServerId(window.server))}"
    return on_one_line(f"{name} on {window.host}" if window.host and ":" not in name else name)


def _servers(target: Target) -> list[ServerWindow]:
    """List all servers, and register their names with the target."""
    servers = call_leader(target, ListMaintenance()).servers
    for window in servers:
        target.learn(window.role, [ServerAddress(window.server, window.host, window.addresses)])
    return servers


def _find(
    target: Target, servers: list[ServerWindow], selectors: Sequence[str]
) -> list[ServerWindow]:
    found = {
        window.server: window
        for selector in selectors
        for window in _matches(target, servers, selector)
    }
    return list(found.values())


def _matches(target: Target, servers: list[ServerWindow], selector: str) -> list[ServerWindow]:
    """All servers on a host, or the one server with a name or id."""
    matching: list[ServerWindow] = []
    for role in (METASERVER, CHUNKSERVER):
        of_role = {window.server: window for window in servers if window.role == role}
        names = target.servers(role)
        matching += [
            of_role[server] for server in names.matching(selector, [*of_role]) if server in of_role
        ]
    by_id = [
        window
        for window in matching
        if server_name(ServerId(window.server)).startswith(selector.lower())
    ]
    if matching and len(by_id) < 2:
        return matching
    why = "is a prefix of several ids" if by_id else "is not a host or server of this cluster"
    known = ", ".join(title(target, window) for window in servers)
    raise Failure(Exit.USAGE, f"{selector!r} {why}; the servers are: {known}")
