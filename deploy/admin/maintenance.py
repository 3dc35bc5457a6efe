"""Starting and stopping maintenance, for servers that are named by host, name or id."""

from collections.abc import Sequence

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.maintenance import (
    ListMaintenance,
    ServerWindow,
    StartMaintenance,
    StopMaintenance,
)
from ...fs.messages.places import ServerPlace
from ..console import on_one_line, say
from ..exits import Exit, Failure
from .chunkserver_view import ask
from .membership import transfer_leadership
from .target import Target

TRANSFER_TIMEOUT_MS = 30_000


def start(target: Target, words: Sequence[str], duration_ms: int, *, force: bool) -> None:
    """Put servers in maintenance, and move the leadership away from them."""
    chosen = _find(target, ask(target, ListMaintenance()).servers, words)
    try:
        windows = ask(target, StartMaintenance([one.server for one in chosen], duration_ms, force))
    except TideError as error:
        if error.code is not Code.IN_USE:
            raise
        raise Failure(
            Exit.WRONG,
            f"maintenance is refused: {error.detail}. Start or add other servers, end another"
            " maintenance, or accept the outage with --force",
        ) from None
    for risk in windows.risks:
        say(f"warning: {risk}")
    if windows.successor:
        transfer_leadership(target, windows.successor, TRANSFER_TIMEOUT_MS)
        successor = next(one for one in windows.servers if one.server == windows.successor)
        say(f"{title(target, successor)} leads now")


def stop(target: Target, words: Sequence[str]) -> list[ServerWindow]:
    """End the maintenance of servers, or of all servers; those whose maintenance has ended."""
    servers = ask(target, ListMaintenance()).servers
    chosen = _find(target, servers, words) if words else servers
    ending = [one for one in chosen if one.remaining_ms]
    if ending:
        ask(target, StopMaintenance([one.server for one in ending]))
    return ending


def in_maintenance(target: Target) -> list[ServerWindow]:
    """The servers in maintenance."""
    return [one for one in ask(target, ListMaintenance()).servers if one.remaining_ms]


def local_name(target: Target, one: ServerWindow) -> str:
    """The name of a server in the cluster directory; empty: it has none."""
    members = () if target.cluster is None else target.cluster.file.members
    return next((member.name for member in members if member.server == one.server), "")


def title(target: Target, one: ServerWindow) -> str:
    """How a message names a server."""
    name = local_name(target, one) or f"{one.role} {server_name(ServerId(one.server))}"
    return f"{name} on {on_one_line(one.host)}" if one.host else name


def _find(target: Target, servers: list[ServerWindow], words: Sequence[str]) -> list[ServerWindow]:
    found = {one.server: one for word in words for one in _matches(target, servers, word)}
    return list(found.values())


def _matches(target: Target, servers: list[ServerWindow], word: str) -> list[ServerWindow]:
    """All servers on a host, or the one server with a name or id."""
    matching: list[ServerWindow] = []
    for role in (METASERVER, CHUNKSERVER):
        of_role = {one.server: one for one in servers if one.role == role}
        names = target.servers(role)
        names.learn(ServerPlace(one.server, one.host, one.addresses) for one in of_role.values())
        matching += [of_role[one] for one in names.matching(word, [*of_role]) if one in of_role]
    by_id = [one for one in matching if server_name(ServerId(one.server)).startswith(word.lower())]
    if matching and len(by_id) < 2:
        return matching
    why = "is the beginning of several ids" if by_id else "is no host or server of this cluster"
    known = ", ".join(title(target, one) for one in servers)
    raise Failure(Exit.USAGE, f"{word!r} {why}; the servers are: {known}")
