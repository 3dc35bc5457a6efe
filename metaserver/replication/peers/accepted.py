"""Decides which incoming connections of members are accepted, and under which id."""

import logging

import msgspec

from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.limits import MEMBER_ALIVE_MS
from ....fs.messages.hello import METASERVER
from ....fs.ports.clock import Clock
from ....fs.rpc.handshake import Identity
from ....fs.rpc.peer import Peer
from .addresses import MemberAddresses

MS = 1_000_000
DUPLICATE_REPORTED_MS = 10_000

log = logging.getLogger(__name__)


class _MemberProcess(msgspec.Struct, eq=False):
    """One process of another member. ``run`` distinguishes it from others with the same id."""

    run: int
    peers: list[Peer]  # the newest last
    heard_ns: int
    disputed_ns: int = 0
    """When another process first claimed this id; 0 if none has."""
    duplicate: str = ""
    duplicate_ns: int = 0
    """When ``duplicate``, another process with this id, was last refused."""

    def open_peers(self) -> list[Peer]:
        """The open connections of the process."""
        return [peer for peer in self.peers if not peer.closed]


class AcceptedMembers:
    """The members that have greeted this member. Messages are accepted only on their
    connections."""

    def __init__(self, identity: Identity, addresses: MemberAddresses, clock: Clock) -> None:
        self._identity = identity
        self._addresses = addresses
        self._clock = clock
        self._processes: dict[int, _MemberProcess] = {}

    def greet(self, peer: Peer, run: int) -> None:
        """Handle a greeting, with which a member introduces itself or shows that it is alive.

        Raises WRONG_ROLE, WRONG_CLUSTER, FOREIGN_FOLDER or INVALID, with the reason, if the member
        is refused, and BUSY if that cannot be decided yet.
        """
        server = self.check(peer)
        process = self._processes.get(server)
        if process is None or process.run != run:
            self._check_unique(process, peer)
            for before in process.open_peers() if process else ():
                before.close("the other side was restarted")
            self._processes = {
                member: known for member, known in self._processes.items() if known.open_peers()
            }
            process = self._processes[server] = _MemberProcess(run, [], 0)
        if peer not in process.peers:
            self._check_not_removed(server)
            process.peers = [*process.open_peers(), peer]
        process.heard_ns = self._clock.monotonic_ns()

    def check(self, peer: Peer) -> int:
        """Return the peer's server id. Raises TideError if the peer cannot be a member."""
        remote = peer.remote
        if remote.role != METASERVER or remote.server <= 0:
            raise TideError(
                Code.WRONG_ROLE,
                f"{peer.name} is not a metaserver: it cannot be a member of the group",
            )
        if remote.cluster != self._identity.cluster:
            raise TideError(
                Code.WRONG_CLUSTER,
                f"{peer.name} does not identify itself as a server of {self._identity.cluster!r}",
            )
        if remote.server == self._identity.server:
            raise TideError(
                Code.INVALID,
                f"two members have the same id, {_name(remote.server)}: this one and {peer.name}."
                " Stop the one whose directory is the copy; a new member gets an id of its own",
            )
        return remote.server

    def sender(self, peer: Peer) -> int:
        """The id of the member on this connection. Raises INVALID if it has not greeted."""
        process = self._processes.get(peer.remote.server)
        if process is None or peer not in process.peers:
            raise TideError(Code.INVALID, f"{peer.name} sent a message before its greeting")
        process.heard_ns = self._clock.monotonic_ns()
        return peer.remote.server

    def peer(self, server: int) -> Peer | None:
        """An open connection that ``server`` has opened to this member, if any."""
        process = self._processes.get(server)
        open_peers = process.open_peers() if process else []
        return open_peers[-1] if open_peers else None

    def duplicates(self) -> list[str]:
        """A sentence for each member whose id a second process has claimed recently."""
        since_ns = self._clock.monotonic_ns() - DUPLICATE_REPORTED_MS * MS
        return [
            f"two processes have the id of metaserver {_name(server)};"
            f" {process.duplicate} is refused"
            for server, process in self._processes.items()
            if process.duplicate and process.duplicate_ns > since_ns
        ]

    def _check_not_removed(self, server: int) -> None:
        if self._addresses.was_removed(server):
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"metaserver {_name(server)} was removed from the group and must not return: stop"
                " it; to use its machine again, format a new data directory, which gets a new id",
            )

    def _check_unique(self, other: _MemberProcess | None, peer: Peer) -> None:
        """Ensure that only one process uses an id.

        A machine that lost power closes no connection, so an open connection proves nothing. Raises
        BUSY until the other process has been silent for long enough, and INVALID if it sends a
        message meanwhile.
        """
        open_peers = other.open_peers() if other else []
        now_ns = self._clock.monotonic_ns()
        if not other or not open_peers or now_ns - other.heard_ns >= MEMBER_ALIVE_MS * MS:
            return
        name = _name(peer.remote.server)
        if not other.disputed_ns:
            other.disputed_ns = now_ns
        if other.heard_ns <= other.disputed_ns:
            raise TideError(
                Code.BUSY,
                f"another process of metaserver {name} may still be alive: {open_peers[-1].name}",
            )
        other.duplicate = peer.name
        other.duplicate_ns = now_ns
        raise TideError(
            Code.INVALID,
            f"two processes claim to be metaserver {name}: {open_peers[-1].name} and"
            f" {peer.name}. Stop the one whose directory is the copy; a new member gets an id of"
            " its own",
        )


def _name(server: int) -> str:
    return server_name(ServerId(server))
