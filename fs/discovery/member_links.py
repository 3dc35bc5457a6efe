"""Connections to the metaservers: one per member, reused for later status queries."""

import logging
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from ..errors import Code, TideError
from ..limits import MEMBER_CONNECT_TIMEOUT_MS
from ..messages.hello import ANY_CLUSTER, METASERVER
from ..messages.raft import GetMember, MembersAre, MemberStatus
from ..ports import Ports
from ..ports.resolver import connect_timeout
from ..rpc.handshake import Identity
from ..rpc.peer import Handler, Incoming, Peer, connect
from .members import Contact, Members

log = logging.getLogger(__name__)


class Answer(NamedTuple):
    """The status of a member, with the connection and the address on which it answered."""

    peer: Peer
    address: str
    status: MemberStatus


class MemberLinks:
    """The connections to the members. They run in ``nursery``, and ``handler`` serves their
    incoming requests. The membership that the members report is stored in ``members``."""

    def __init__(
        self,
        ports: Ports,
        identity: Identity,
        members: Members,
        handler: Handler,
        nursery: trio.Nursery,
        on_error: Callable[[], object],
    ) -> None:
        self.errors: dict[str, TideError] = {}
        """The last error of each address."""
        self._on_error = on_error
        self._ports = ports
        self._identity = identity
        self._members = members
        self._handler = handler
        self._nursery = nursery
        self._peers: dict[int, Peer] = {}
        self._is_logging = False
        self._logged: set[tuple[str, Code]] = set()

    @property
    def cluster(self) -> str:
        """The id of the cluster that answered; ANY_CLUSTER before the first answer."""
        return self._identity.cluster

    async def query_status(self, contact: Contact, timeout_ms: int) -> Answer | None:
        """Query the status of a member, and close its connection after a timeout.

        Returns None if the member did not answer; ``errors`` then has the reason.
        """
        reached = await self._reach(contact)
        if reached is None:
            return None
        peer, address = reached
        try:
            status = await peer.call(GetMember(), timeout_ms=timeout_ms)
        except TideError as error:
            peer.close("it does not answer a status query")
            self.record_error(address, error)
            return None
        self._members.record_status(status)
        return Answer(peer, address, status)

    # --- connections ---------------------------------------------------------------------------

    async def _reach(self, contact: Contact) -> tuple[Peer, str] | None:
        """Return an existing or new connection to a member, and its address.

        The address may now belong to a member that replaced one whose disk was lost. If the wanted
        member is not found, that successor is used, because it knows the other members.
        """
        for address in contact.addresses:
            existing = self._open_peer(contact.server or self._members.server_at(address))
            if existing is not None:
                return existing, address
        successor: tuple[Peer, str] | None = None
        for address in contact.addresses:
            peer = self._open_peer(self._members.server_at(address))
            try:
                peer = peer or await self._connect(address)
            except TideError as error:
                self.record_error(address, error)
                continue
            if contact.server in (0, peer.remote.server):
                return peer, address
            successor = successor or (peer, address)
        return successor

    def _open_peer(self, server: int) -> Peer | None:
        peer = self._peers.get(server)
        return None if peer is None or peer.closed else peer

    def _handle(self, incoming: Incoming) -> Awaitable[None] | None:
        if not isinstance(incoming.request, MembersAre):
            return self._handler(incoming)
        if self._open_peer(incoming.peer.remote.server) is incoming.peer:
            self._members.record_status(incoming.request.status)
        return None

    async def _connect(self, address: str) -> Peer:
        peer: Peer | None = None
        with connect_timeout(MEMBER_CONNECT_TIMEOUT_MS):
            peer = await connect(
                self._ports,
                address,
                self._identity.hello(),
                self._handle,
                self._nursery,
                expected_role=METASERVER,
            )
        if peer is None:
            raise TideError(
                Code.DISCONNECTED,
                f"no connection to {address} within {MEMBER_CONNECT_TIMEOUT_MS} ms",
            )
        return self._register(peer, address)

    def _register(self, peer: Peer, address: str) -> Peer:
        """Store a new connection, unless one to the same server exists."""
        cluster, server = peer.remote.cluster, peer.remote.server
        if self.cluster == ANY_CLUSTER:
            self._identity = self._identity._replace(cluster=cluster)
        elif cluster != self.cluster:
            peer.close("it belongs to another cluster")
            raise TideError(Code.WRONG_CLUSTER, f"{address}: {cluster!r}, not {self.cluster!r}")
        self._members.record_address(address, server)
        before = self._open_peer(server)
        if before is not None:
            peer.close("there is another connection to that server")
            return before
        self._peers[server] = peer
        return peer

    # --- errors --------------------------------------------------------------------------------

    def record_error(self, address: str, error: TideError) -> None:
        """Record an error of an address."""
        self.errors[address] = error
        if self._is_logging:
            self._log_once(address, error)
        self._on_error()

    def start_logging(self) -> None:
        """Start logging errors, each code once per address."""
        self._is_logging = True
        for address, error in self.errors.items():
            self._log_once(address, error)

    def clear_errors(self) -> None:
        """Clear the errors and stop logging them, after a leader was found."""
        self._is_logging = False
        self._logged.clear()
        self.errors.clear()

    def _log_once(self, address: str, error: TideError) -> None:
        if (address, error.code) not in self._logged:
            self._logged.add((address, error.code))
            log.warning("metaserver at %s: %s", address, error)
