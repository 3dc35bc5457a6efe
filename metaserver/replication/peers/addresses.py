"""The addresses of the members, from the configuration file and from the log. Does no I/O."""

from collections.abc import Sequence

from ....fs.messages.known_members import KnownMembers
from ....fs.messages.locations import ServerAddress
from ....fs.messages.raft import Configuration

_UNIX = "unix:"


class MemberAddresses:
    """The addresses of the other members, as one member knows them.

    ``configured`` comes from the configuration file of the member ``server`` on the machine
    ``host``. Those addresses are tried first. They also define the group until the log contains a
    configuration.
    """

    def __init__(self, server: int, host: str, configured: Sequence[ServerAddress]) -> None:
        self._server = server
        self._host = host
        self._configured = {member.server: member for member in configured}
        self._logged: dict[int, ServerAddress] = {}
        self._removed: frozenset[int] = frozenset()
        self._learned: Configuration | None = None
        self.remembered = KnownMembers()
        """The addresses stored on this machine, which are current even after all members have
        moved."""

    def learn(self, configuration: Configuration) -> bool:
        """Adopt the configuration in force. Return whether it has changed."""
        if configuration is self._learned or configuration == self._learned:
            return False
        self._learned = configuration
        self._logged = {member.server: member for member in configuration.places}
        self._removed = frozenset(configuration.removed)
        return True

    def others(self) -> list[int]:
        """The other members that have an address usable from this machine, sorted by id."""
        known = self._logged or self._configured
        return [
            server
            for server in sorted(known)
            if server not in (self._server, *self._removed) and self.addresses(server)
        ]

    def addresses(self, server: int) -> tuple[str, ...]:
        """All addresses that can be used on this machine, the best one first."""
        places = [known[server] for known in (self._configured, self._logged) if server in known]
        places += [
            ServerAddress(server, member.host, self.remembered.addresses_of(member))
            for member in self.remembered.places
            if member.server == server
        ]
        return tuple(
            dict.fromkeys(
                address
                for member in places
                for address in member.addresses
                if member.host == self._host or not address.startswith(_UNIX)
            )
        )

    def was_removed(self, server: int) -> bool:
        """Whether the server was removed from the group, and so must never rejoin."""
        return server in self._removed
