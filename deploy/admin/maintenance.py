"""Starting and stopping maintenance, for servers that are named by host, name or id."""

from collections.abc import Sequence

from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.maintenance import (
    ListMaintenance,
    ServerWindow,
    StartMaintenance,
    StopMaintenance,
)
from ..console import on_one_line, say
from ..exits import Exit, Failure
from .chunkserver_view import ask
from .membership import transfer_leadership
from .target import ID_PREFIX_MIN, Target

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
    """A name in the cluster directory takes precedence over a host, and a host over an id."""
    named = [one for one in servers if local_name(target, one) == word]
    hosted = [one for one in servers if word in (one.host, *_address_hosts(one))]
    if word and (named or hosted):
        return named or hosted
    by_id = [
        one
        for one in servers
        if len(word) >= ID_PREFIX_MIN and server_name(ServerId(one.server)).startswith(word.lower())
    ]
    if len(by_id) == 1:
        return by_id
    why = "is the beginning of several ids" if by_id else "is no host or server of this cluster"
    known = ", ".join(title(target, one) for one in servers)
    raise Failure(Exit.USAGE, f"{word!r} {why}; the servers are: {known}")


def _address_hosts(one: ServerWindow) -> list[str]:
    tcp = [address.removeprefix("tcp:") for address in one.addresses if address.startswith("tcp:")]
    return [address.rpartition(":")[0].strip("[]") for address in tcp]
