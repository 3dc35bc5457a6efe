"""A process's view of the metaservers: the members, their addresses, and the leader. Does no I/O.

A process starts with configured addresses, and each member reports the others. A process that has
reached one member therefore finds all, even after every configured member was replaced.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from ..messages.locations import ServerAddress
from ..messages.raft import Configuration, MemberStatus

UNIX = "unix:"
UNIX_HEAD_START_MS = 500
"""The longest time for which a silent Unix socket delays the query of a TCP address."""
Readdress = Callable[[], Awaitable[Sequence[str]]]
"""Rereads the configured addresses, which may have changed since startup. The result is empty if
they cannot be read at the moment."""

LEADER = "leader"
"""The role in the MemberStatus of a member that considers itself the leader."""


class MemberContact(NamedTuple):
    """A member, or an address at which no member has answered yet."""

    server: int  # 0: not known, or not a known member
    addresses: tuple[str, ...]  # the best one first

    @property
    def key(self) -> int | str:
        """Identifies the contact across queries."""
        return self.server or self.addresses[0]


class Members:
    """The known members. ``configured`` addresses are always tried. ``host`` names this machine."""

    def __init__(
        self, configured: Sequence[str], host: str, remember: Callable[[Configuration], None] | None
    ) -> None:
        """``remember`` stores each configuration that is not older than the known one."""
        assert configured, "at least one address"
        self.configure(configured)
        self.leader_term = 0
        """The highest term that is known to have had a leader. A member that claims to lead an
        earlier term is mistaken (Raft, section 5.2: a majority has voted in the later term)."""
        self.leader_id = 0
        self.remembered: Sequence[str] = ()
        """Addresses from an earlier run. They are tried until a leader has named the members."""
        self._remember = remember
        self._host = host
        self._addresses: dict[int, ServerAddress] = {}
        self._known_at = (-1, False)
        self._servers: dict[str, int] = {}  # the server that last answered at an address
        self._good: dict[int, str] = {}  # the address at which a server last answered

    def configure(self, addresses: Sequence[str]) -> None:
        """Replace the addresses that are always tried."""
        self.configured = tuple(dict.fromkeys(addresses))
        self.any_unix = any(address.startswith(UNIX) for address in addresses)

    def record_address(self, address: str, server: int) -> None:
        """Record that ``server`` answered at ``address``."""
        self._servers[address] = server
        self._good[server] = address

    def server_at(self, address: str) -> int:
        """The server that last answered at an address; 0: none."""
        return self._servers.get(address, 0)

    def server_of(self, contact: MemberContact) -> int:
        """The server of a contact if it is known, otherwise 0."""
        return contact.server or self.server_at(contact.addresses[0])

    def record_status(self, status: MemberStatus) -> None:
        """Update the view from the status that a member sent."""
        if status.leader and status.term > self.leader_term:
            self.leader_term = status.term
            self.leader_id = status.leader
        # A higher commit index is newer, whichever member reports it. In a tie the leader wins.
        known_at = (status.commit_index, status.role == LEADER)
        if status.configuration.places and known_at >= self._known_at:
            self._known_at = known_at
            self._addresses = {member.server: member for member in status.configuration.places}
            if self._remember is not None:
                self._remember(status.configuration)
        if self.leads(status):
            self.remembered = ()

    def leads(self, status: MemberStatus) -> bool:
        """Whether the member with this status leads, as far as is known."""
        return status.role == LEADER and status.term >= self.leader_term

    def contacts(self) -> list[MemberContact]:
        """Return all members and addresses that can be queried."""
        listed = dict.fromkeys([*self.configured, *self.remembered])
        others = [address for address in listed if not self._is_of_member(address)]
        return [
            *(
                MemberContact(server, found)
                for server in self._addresses
                if (found := self._reach(server))
            ),
            *(MemberContact(0, (address,)) for address in others),
        ]

    def contact(self, key: int | str) -> MemberContact | None:
        """Return the contact with this ``key``, or None if it no longer exists."""
        return next((contact for contact in self.contacts() if contact.key == key), None)

    def _is_of_member(self, address: str) -> bool:
        """Whether an address belongs to a known member."""
        return self.server_at(address) in self._addresses or any(
            address in member.addresses for member in self._addresses.values()
        )

    def _reach(self, server: int) -> tuple[str, ...]:
        """The addresses of a member that can be reached from this machine."""
        member = self._addresses[server]
        listed = (*self.configured, *self.remembered)
        met = [address for address in listed if self.server_at(address) == server]
        usable = [
            address
            for address in member.addresses
            if member.host == self._host
            or not address.startswith(UNIX)
            or address in self.configured
        ]
        good = self._good.get(server)
        return tuple(
            sorted(
                dict.fromkeys(usable + met),
                key=lambda address: (not address.startswith(UNIX), address != good),
            )
        )
