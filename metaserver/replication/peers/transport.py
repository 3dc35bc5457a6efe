"""Maintains the connections to the other members, and carries Raft messages on them.

Each member opens a connection to every other member and sends on it. Without such a connection it
sends on one that the other member has opened, so a joining member can reply before it knows any
address. The messages are notifications, which may be lost: a message that cannot be sent
immediately is dropped, and Raft retransmits what is still needed.
"""

import logging
from collections.abc import Callable, Sequence

import msgspec
import trio

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.limits import (
    LINK_BACKOFF_FIRST_MS,
    LINK_BACKOFF_MAX_MS,
    LINK_CHECK_MS,
    LINK_TIMEOUT_MS,
    MEMBER_CONNECT_TIMEOUT_MS,
)
from ....fs.log import WarningLimiter
from ....fs.messages.base import Done
from ....fs.messages.hello import METASERVER
from ....fs.messages.raft import (
    Append,
    Configuration,
    Greet,
    RaftMessage,
)
from ....fs.ports import Ports
from ....fs.ports.resolver import connect_timeout
from ....fs.rpc.backoff import Backoff
from ....fs.rpc.handshake import Identity
from ....fs.rpc.peer import Handler, Incoming, Peer, connect, no_requests
from ...raft.contract import Envelope, Record
from .accepted import AcceptedMembers
from .addresses import MemberAddresses
from .append_codec import append_from_wire, append_on_wire

RUN_BYTES = 8

log = logging.getLogger(__name__)


class _Link(msgspec.Struct, eq=False):
    """An outgoing connection. ``peer`` is None until the other member has accepted it."""

    server: int
    scope: trio.CancelScope
    peer: Peer | None = None


class Transport:
    """The connections of one member. Its tasks run in ``nursery``."""

    def __init__(
        self,
        ports: Ports,
        identity: Identity,
        addresses: MemberAddresses,
        deliver: Callable[[Envelope], None],
        disconnected: Callable[[int], None],
        nursery: trio.Nursery,
    ) -> None:
        """``deliver`` receives the messages that arrive on outgoing connections. ``disconnected``
        is called with a member each time that its connection closes, or cannot be made."""
        self._disconnected = disconnected
        self._ports = ports
        self._identity = identity
        self._addresses = addresses
        self._nursery = nursery
        self._run = int.from_bytes(ports.randomness.bytes(RUN_BYTES)) >> 1
        self._accepted = AcceptedMembers(identity, addresses, ports.clock)
        self.duplicates = self._accepted.duplicates
        self._links: dict[int, _Link] = {}
        self._once = WarningLimiter(log)
        self._deliver = deliver
        self._fenced = trio.Event()
        self._fence_cause = ""
        self._follow_addresses()

    def fence(self, cause: str) -> None:
        """Record a peer's report that a recovery has replaced this member's group."""
        self._fence_cause = self._fence_cause or cause
        self._fenced.set()

    async def wait_fenced(self) -> str:
        """Wait for the first such report, and return its text."""
        await self._fenced.wait()
        return self._fence_cause

    def learn(self, configuration: Configuration) -> None:
        """Adopt the configuration in force. The call is cheap if it is unchanged."""
        if self._addresses.learn(configuration):
            self._follow_addresses()

    def connected(self) -> list[int]:
        """The members to which this member has an outgoing connection."""
        return [link.server for link in self._links.values() if link.peer is not None]

    # --- sending -----------------------------------------------------------------------------

    def send(self, envelopes: Sequence[Envelope]) -> None:
        """Send the messages that the network accepts now, and drop the rest."""
        by_receiver: dict[int, list[Envelope]] = {}
        for envelope in envelopes:
            by_receiver.setdefault(envelope.receiver, []).append(envelope)
        for receiver, batch in by_receiver.items():
            peer = self.peer(receiver)
            if peer is not None:
                self._send_all(peer, batch)

    def _send_all(self, peer: Peer, envelopes: Sequence[Envelope]) -> None:
        left = len(envelopes)
        for envelope in envelopes:
            left -= 1
            message: RaftMessage = envelope.message
            payload: Sequence[Buffer] = ()
            if type(message) is Append and envelope.records:
                message, bodies = append_on_wire(message, envelope.records)
                payload = (bodies,)
            try:
                peer.notify(message, payload, more=left > 0)
            except TideError as error:
                self._once.warn(f"{peer.name} {error.code.name}", "%s: %s", peer.name, error)

    def peer(self, server: int) -> Peer | None:
        """An open connection to a member, outgoing or incoming."""
        link = self._links.get(server)
        if link is not None and link.peer is not None:
            return link.peer
        return self._accepted.peer(server)

    # --- receiving ---------------------------------------------------------------------------

    def greeted(self, incoming: Incoming) -> None:
        """Answer a ``Greet``."""
        assert isinstance(incoming.request, Greet)
        try:
            self._accepted.greet(incoming.peer, incoming.request.run)
        except TideError as error:
            if error.code is not Code.BUSY:
                what = f"{server_name(ServerId(incoming.peer.remote.server))} {error.code.name}"
                self._once.warn(what, "%s is refused: %s", incoming.peer.name, error)
            incoming.fail(error)
        else:
            incoming.reply(Done())

    def received(self, incoming: Incoming) -> Envelope:
        """Decode a message from another member, for ``Driver.deliver``.

        Raises TideError if the sender is not an accepted member or the message is malformed.
        """
        sender = self._accepted.sender(incoming.peer)
        return self._envelope(sender, incoming)

    def _envelope(self, sender: int, incoming: Incoming) -> Envelope:
        message = incoming.request
        if not isinstance(message, RaftMessage):
            raise TideError(Code.UNKNOWN_METHOD, f"{type(message).__name__} is not for members")
        records: Sequence[Record] = ()
        if type(message) is Append:
            message, records = append_from_wire(message, incoming.payload)
        return Envelope(sender, self._identity.server, message, records)

    def _received_on_link(self, incoming: Incoming) -> None:
        """Handle a message on an outgoing connection, from a member without a connection of its
        own."""
        if not incoming.is_notice:
            raise TideError(Code.UNKNOWN_METHOD, type(incoming.request).__name__)
        return self._deliver(self._envelope(self._accepted.check(incoming.peer), incoming))

    # --- connecting --------------------------------------------------------------------------

    def _follow_addresses(self) -> None:
        """Keep one link to each of the other members."""
        wanted = self._addresses.others()
        for server in [server for server in self._links if server not in wanted]:
            self._links.pop(server).scope.cancel()
        for server in wanted:
            if server not in self._links:
                link = self._links[server] = _Link(server, trio.CancelScope())
                self._nursery.start_soon(self._maintain, link)

    async def _maintain(self, link: _Link) -> None:
        backoff = Backoff(
            self._ports.randomness, first_ms=LINK_BACKOFF_FIRST_MS, max_ms=LINK_BACKOFF_MAX_MS
        )
        name = server_name(ServerId(link.server))
        with link.scope:
            while True:
                try:
                    await self._hold(link, backoff)
                except TideError as error:
                    if error.code is not Code.TIMED_OUT:
                        self._disconnected(link.server)
                    if error.code is Code.FENCED:
                        self.fence(error.detail)
                    elif error.code is not Code.BUSY:
                        self._once.warn(name, "no connection to metaserver %s: %s", name, error)
                await trio.sleep(backoff.next_ms() / 1000)

    async def _hold(self, link: _Link, backoff: Backoff) -> None:
        """Connect, greet, and repeat the greeting until the link fails with a TideError."""
        peer = await self.reach(link.server, self._received_on_link)
        try:
            while True:
                await peer.call(Greet(run=self._run), timeout_ms=LINK_TIMEOUT_MS)
                if link.peer is None:
                    link.peer = peer
                    backoff.reset()
                    name = server_name(ServerId(link.server))
                    self._once.recovered(name, "connected to metaserver %s again", name)
                with trio.move_on_after(LINK_CHECK_MS / 1000):
                    await peer.wait_closed()
        finally:
            link.peer = None
            peer.close("this side reconnects")

    async def reach(self, server: int, handler: Handler = no_requests) -> Peer:
        """Open a connection to a member, at the first of its addresses where it answers.

        If all fail, raises the last refusal, or DISCONNECTED for the last address if none refused.
        """
        last = TideError(
            Code.DISCONNECTED,
            f"no address of metaserver {server_name(ServerId(server))} is usable from this machine",
        )
        for address in self._addresses.addresses(server):
            try:
                peer = await self.connect_to(address, handler)
            except TideError as error:
                if last.code is Code.DISCONNECTED or error.code is not Code.DISCONNECTED:
                    last = error
                continue
            if peer.remote.server == server:
                return peer
            last = self._wrong_server(server, peer)
            peer.close("the address belongs to another member")
        raise last

    async def connect_to(self, address: str, handler: Handler = no_requests) -> Peer:
        """Open a connection to whichever metaserver of the cluster has this address."""
        with connect_timeout(MEMBER_CONNECT_TIMEOUT_MS):
            return await connect(
                self._ports,
                address,
                self._identity.hello(),
                handler,
                self._nursery,
                expected_role=METASERVER,
            )
        raise TideError(
            Code.DISCONNECTED, f"no answer from {address} within {MEMBER_CONNECT_TIMEOUT_MS} ms"
        )

    def _wrong_server(self, server: int, peer: Peer) -> TideError:
        found = f"{peer.name} answers where {server_name(ServerId(server))} should be"
        if peer.remote.server == self._identity.server:
            return TideError(
                Code.INVALID,
                f"{found}, with this member's id: the address is this member's own, or two"
                " members have the same id. Correct the addresses, or stop the one whose directory"
                " is the copy",
            )
        return TideError(Code.INVALID, f"{found}: correct the addresses of the members")
