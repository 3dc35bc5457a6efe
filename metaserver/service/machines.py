"""Assigns each server to its machine, for commands and for counting the losses that it survives."""

from collections.abc import Iterable
from typing import NamedTuple

from ...fs.messages.access import OWNER, Access
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import Configuration
from ..state.machine import State


class Seat(NamedTuple):
    """Where a server runs.

    ``machine``: the name that `tidefs retire` takes: that of the machine's access, or else
    ``site``. ``site``: the same for servers that fail together. Two machines have one site if they
    are two cluster directories on one computer, as after a new installation.
    """

    role: str
    address: ServerAddress
    machine: str
    site: str
    access: int


def seats(state: State, group: Configuration) -> dict[int, Seat]:
    """The seats of the members and of all chunkservers, up or down, by id."""
    servers = [(METASERVER, member) for member in group.places]
    servers += [
        (CHUNKSERVER, ServerAddress(record.server, record.host, record.addresses))
        for record in state.chunkservers().values()
    ]
    return assign_seats(servers, state.accesses())


def sites(state: State, group: Configuration) -> dict[int, str]:
    """The site of each of the ``seats``."""
    return {server: seat.site for server, seat in seats(state, group).items()}


def assign_seats(
    servers: list[tuple[str, ServerAddress]], accesses: Iterable[Access]
) -> dict[int, Seat]:
    """Cloned machines often share a host name. Then their network addresses are their sites."""
    enrolled = {server: access for access in accesses for _, server in access.servers}
    networks: dict[str, set[str]] = {}
    for _, address in servers:
        networks.setdefault(address.host, set()).update(_network_host(address))
    found = {}
    for role, address in servers:
        own = _network_host(address)
        is_named = address.host and len(networks[address.host]) <= 1
        site = address.host if is_named or not own else own[0]
        access = enrolled.get(address.server)
        machine, number = (site, OWNER) if access is None else (access.name, access.number)
        found[address.server] = Seat(role, address, machine, site, number)
    return found


def _network_host(server: ServerAddress) -> list[str]:
    """The host of the first TCP address, if there is one."""
    tcp = [address for address in server.addresses if address.startswith("tcp:")]
    return [address.removeprefix("tcp:").rpartition(":")[0].strip("[]") for address in tcp[:1]]
