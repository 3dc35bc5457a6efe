"""RPC requests to metaservers from a command."""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from ....fs.access.keyring import client_network
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.hello import ANY_CLUSTER, CLIENT, METASERVER
from ....fs.ports.real import real_ports
from ....fs.ports.resolver import connect_timeout
from ....fs.round_trip import HANDSHAKE_ROUND_TRIPS
from ....fs.rpc.handshake import Identity
from ....fs.rpc.peer import Peer, connect, no_requests
from ..tasks import background

REQUEST_TIMEOUT_MS = 3_000


class ConnectionSettings(NamedTuple):
    """The parameters for connecting to a cluster: its id, and the identity directory for TLS. If
    ``identity`` is None, the user's own identity is used, if any."""

    cluster: str = ANY_CLUSTER
    identity: Path | None = None


class RpcClient:
    """Connections to the metaservers of one cluster, opened on first use and then reused."""

    def __init__(self, nursery: trio.Nursery, settings: ConnectionSettings) -> None:
        self._nursery = nursery
        self.cluster = settings.cluster
        """The id that new connections expect."""
        ports = real_ports()
        self.network = client_network(ports, settings.identity)
        self._ports = ports._replace(network=self.network)
        self._peers: dict[str, Peer] = {}

    async def call[R: Message](
        self, addresses: Sequence[str], request: Request[R], *, timeout_ms: int = REQUEST_TIMEOUT_MS
    ) -> R:
        """Send a request to one server, at the first of its addresses that is reachable.

        TideError: the server's refusal, or the error of the last address if none is reachable.
        """
        peer = await self._reach(addresses, min(timeout_ms, REQUEST_TIMEOUT_MS))
        return await peer.call(request, timeout_ms=timeout_ms)

    async def exchange[R: Message](
        self, addresses: Sequence[str], request: Request[R]
    ) -> tuple[R, memoryview]:
        """Like ``call``; also returns the payload of the reply."""
        peer = await self._reach(addresses, REQUEST_TIMEOUT_MS)
        return await peer.exchange(request, timeout_ms=REQUEST_TIMEOUT_MS)

    async def _reach(self, addresses: Sequence[str], timeout_ms: int) -> Peer:
        failure = TideError(Code.DISCONNECTED, "no address of a metaserver is known")
        other_release = None
        with connect_timeout(timeout_ms, HANDSHAKE_ROUND_TRIPS):
            for address in addresses:
                failure = TideError(
                    Code.TIMED_OUT, f"{address} does not answer within {timeout_ms} ms"
                )
                try:
                    return await self._peer(address)
                except TideError as error:
                    failure = error
                    if error.code is Code.WRONG_PROTOCOL:  # only the socket names the release
                        other_release = other_release or error
        raise other_release or failure

    async def _peer(self, address: str) -> Peer:
        if peer := self._open_peer(address):
            return peer
        hello = Identity(self.cluster, CLIENT, 0).hello()
        new = await connect(
            self._ports, address, hello, no_requests, self._nursery, expected_role=METASERVER
        )
        if peer := self._open_peer(address):
            new.close("another task has connected meanwhile")
            return peer
        self._peers[address] = new
        return new

    def _open_peer(self, address: str) -> Peer | None:
        peer = self._peers.get(address)
        return None if peer is None or peer.closed else peer


def run_with_client[T](
    settings: ConnectionSettings, work: Callable[[RpcClient], Awaitable[T]]
) -> T:
    """Run ``work`` with an RpcClient for a cluster (ANY_CLUSTER: whichever answers); returns its
    result.

    TideErrors and KeyboardInterrupt are raised as they are, not in a group.
    """
    try:
        return trio.run(with_client, settings, work)
    except BaseExceptionGroup as group:
        if group.subgroup(KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise


async def with_client[T](
    settings: ConnectionSettings, work: Callable[[RpcClient], Awaitable[T]]
) -> T:
    """Like ``run_with_client``, within a running event loop."""
    async with background() as nursery:
        return await work(RpcClient(nursery, settings))
