"""Members that opened a connection to this one: which are accepted, and under which id."""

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
    """One process of another member. ``run`` tells it from others that claim the same id."""

    run: int
    peers: list[Peer]  # the newest last
    heard_ns: int
    disputed_ns: int = 0
    """When another process first claimed this one's id; 0: none has."""
    duplicate: str = ""
    duplicate_ns: int = 0
    """When ``duplicate``, another process with this id, was last refused."""

    def open_peers(self) -> list[Peer]:
        """Its open connections."""
        return [peer for peer in self.peers if not peer.closed]


class AcceptedMembers:
    """The members that have greeted this one. Only on their connections messages are accepted."""

    def __init__(self, identity: Identity, addresses: MemberAddresses, clock: Clock) -> None:
        self._identity = identity
        self._addresses = addresses
        self._clock = clock
        self._processes: dict[int, _MemberProcess] = {}

    def greet(self, peer: Peer, run: int) -> None:
        """A member makes itself known on this connection, or says that it is alive.

        WRONG_ROLE, WRONG_CLUSTER, FOREIGN_FOLDER or INVALID, in words, when it is not accepted;
        BUSY when that is not known yet.
        """
        server = self.check(peer)
        process = self._processes.get(server)
        if process is None or process.run != run:
            self._check_alone(process, peer)
            for before in process.open_peers() if process else ():
                before.close("the other side was restarted")
            self._processes = {
                one: known for one, known in self._processes.items() if known.open_peers()
            }
            process = self._processes[server] = _MemberProcess(run, [], 0)
        if peer not in process.peers:
            self._check_not_removed(server)
            process.peers = [*process.open_peers(), peer]
        process.heard_ns = self._clock.monotonic_ns()

    def check(self, peer: Peer) -> int:
        """The server id of a member on the other side; TideError when there is none."""
        remote = peer.remote
        if remote.role != METASERVER or remote.server <= 0:
            raise TideError(
                Code.WRONG_ROLE, f"{peer.name} is no metaserver: it cannot be a member of the group"
            )
        if remote.cluster != self._identity.cluster:
            raise TideError(
                Code.WRONG_CLUSTER,
                f"{peer.name} does not say that it belongs to {self._identity.cluster!r}",
            )
        if remote.server == self._identity.server:
            raise TideError(
                Code.INVALID,
                f"two members have the same id, {_name(remote.server)}: this one and {peer.name}."
                " Stop the one whose folder is the copy; a new member gets an id of its own",
            )
        return remote.server

    def sender(self, peer: Peer) -> int:
        """The member that sent something on this connection. INVALID when it has not greeted."""
        process = self._processes.get(peer.remote.server)
        if process is None or peer not in process.peers:
            raise TideError(Code.INVALID, f"{peer.name} speaks before it has greeted")
        process.heard_ns = self._clock.monotonic_ns()
        return peer.remote.server

    def peer(self, server: int) -> Peer | None:
        """An open connection that this member made, if there is one."""
        process = self._processes.get(server)
        open_peers = process.open_peers() if process else []
        return open_peers[-1] if open_peers else None

    def duplicates(self) -> list[str]:
        """A sentence for each member whose id a second process has claimed recently."""
        since_ns = self._clock.monotonic_ns() - DUPLICATE_REPORTED_MS * MS
        return [
            f"two processes have the id of metaserver {_name(server)}; {one.duplicate} is refused"
            for server, one in self._processes.items()
            if one.duplicate and one.duplicate_ns > since_ns
        ]

    def _check_not_removed(self, server: int) -> None:
        if self._addresses.was_removed(server):
            raise TideError(
                Code.FOREIGN_FOLDER,
                f"metaserver {_name(server)} was removed from the group and must not come back: end"
                " it; to use its machine again, format a new folder, which gets a new id",
            )

    def _check_alone(self, other: _MemberProcess | None, peer: Peer) -> None:
        """Only one process of an id may speak.

        A machine that lost its power closes no connection, so an open one proves nothing. BUSY
        until the other process has been silent for long enough; INVALID when it is heard of
        meanwhile.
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
        other.duplicate, other.duplicate_ns = peer.name, now_ns
        raise TideError(
            Code.INVALID,
            f"two processes say that they are metaserver {name}: {open_peers[-1].name} and"
            f" {peer.name}. Stop the one whose folder is the copy; a new member gets an id of its"
            " own",
        )


def _name(server: int) -> str:
    return server_name(ServerId(server))
