"""Assigns servers names that are unique across the machines of a cluster. Does no I/O.

A server in the command's cluster directory has its plain name, ``chunk-1``. Any other server is
``HOST:chunk-1``, where the plain name is taken from its Unix socket. A server whose name is unknown
or ambiguous is identified by its id.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

from ....fs.addresses import host_and_port, ip_host, plain_host
from ....fs.ids import ServerId, server_name
from ....fs.messages.locations import ServerAddress
from ...terminal.exits import Exit, Failure

ID_PREFIX_MIN = 4
"""A shorter id prefix could easily match the wrong server."""

_SOCKET = re.compile(r"unix:.*/((?:meta|chunk)-\d+)\.sock", re.DOTALL)


def short_name(server_address: ServerAddress) -> str:
    """Return the name of a server in its own cluster directory; empty if unknown."""
    return next(
        (found[1] for address in server_address.addresses if (found := _SOCKET.fullmatch(address))),
        "",
    )


class ServerNames:
    """The names of the servers of one role. ``local``: the names in the cluster directory, by
    id."""

    def __init__(self, role: str, local: Mapping[int, str]) -> None:
        self._role = role
        self._local = local
        self.places: dict[int, ServerAddress] = {}

    def learn(self, server_addresses: Iterable[ServerAddress]) -> None:
        """Record the hosts and addresses of servers."""
        self.places |= {
            server_address.server: server_address for server_address in server_addresses
        }

    def label(self, server: int) -> str:
        """The unique name of a server; empty: it has none."""
        if server in self._local:
            return self._local[server]
        others = {
            name for other in self.places if other != server for name in self._qualified(other)
        }
        return next((name for name in self._qualified(server) if name not in others), "")

    def name_of(self, server: int) -> str:
        """The unique name of a server, or its id."""
        return self.label(server) or _id(server)

    def host_of(self, server: int) -> str:
        """The host name of a server; empty: not known."""
        return self.places[server].host if server in self.places else ""

    def in_text(self, text: str) -> str:
        """Replace the server ids in a message by names."""
        for server in dict.fromkeys([*self._local, *self.places]):
            if label := self.label(server):
                pattern = f"{self._role} {_id(server)}"
                if host := self.host_of(server):
                    text = text.replace(f"{pattern} on {host}", label)
                text = text.replace(pattern, label)
        return text

    def matching(self, selector: str, known: Sequence[int]) -> list[int]:
        """Return the servers that match a name, a host or an id prefix."""
        servers = list(dict.fromkeys([*known, *self._local]))
        is_long = len(selector) >= ID_PREFIX_MIN
        return (
            [server for server in servers if self._local.get(server) == selector]
            or [server for server in servers if selector in self._qualified(server)]
            or [server for server in servers if plain_host(selector) in self._hosts(server)]
            or [
                server for server in servers if is_long and _id(server).startswith(selector.lower())
            ]
        )

    def find(self, selector: str, known: Sequence[int], unknown: str) -> int:
        """Return the one server that ``selector`` names. Failure(USAGE) if it is ambiguous, or with
        the text ``unknown`` if nothing matches."""
        found = self.matching(selector, known)
        if len(found) == 1:
            return found[0]
        if found and not _id(found[0]).startswith(selector.lower()):
            choice = ", ".join(self.name_of(server) for server in found)
            raise Failure(Exit.USAGE, f"{selector} names several {self._role}s; choose: {choice}")
        available = ", ".join(
            self.name_of(server) for server in dict.fromkeys([*known, *self._local])
        )
        why = "is a prefix of several ids" if found else unknown
        raise Failure(Exit.USAGE, f"{selector} {why}; there are: {available}")

    def _hosts(self, server: int) -> list[str]:
        server_address = self.places.get(server)
        hosts = (
            []
            if server_address is None
            else [server_address.host, *map(ip_host, server_address.addresses)]
        )
        return [host for host in hosts if host]

    def _qualified(self, server: int) -> list[str]:
        server_address = self.places.get(server)
        name = self._local.get(server) or (short_name(server_address) if server_address else "")
        return [host_and_port(host, name) for host in self._hosts(server)] if name else []


def _id(server: int) -> str:
    return server_name(ServerId(server))
