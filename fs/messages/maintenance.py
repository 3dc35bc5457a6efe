"""Maintenance mode, from commands to the leader."""

from .base import Message, Request, method

DURATION_MIN_MS = 1_000
DURATION_MAX_MS = 7 * 24 * 3_600_000


class ServerWindow(Message):
    """One server and its maintenance window. ``remaining_ms`` 0: it is not in maintenance."""

    role: str
    server: int
    host: str
    addresses: list[str]
    is_up: bool
    remaining_ms: int


class Windows(Message):
    """All servers. ``successor``: the metaserver that should lead, because the leader is in
    maintenance; 0: none. ``risks``: the objections that a forced start has overridden."""

    servers: list[ServerWindow]
    successor: int
    risks: list[str]


@method(0x0C21)
class ListMaintenance(Request[Windows]):
    """All servers, whether in maintenance or not."""


@method(0x0C22)
class StartMaintenance(Request[Windows]):
    """Put servers in maintenance for ``duration_ms`` from now.

    IN_USE, unless ``force``: data or the majority would be unavailable without these servers.
    NO_ENTRY: a server is unknown.
    """

    servers: list[int]
    duration_ms: int
    force: bool = False


@method(0x0C23)
class StopMaintenance(Request[Windows]):
    """End the maintenance of servers. Servers that are not in maintenance are ignored."""

    servers: list[int]
