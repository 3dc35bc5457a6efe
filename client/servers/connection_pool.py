"""Connections to chunkservers: one to each, opened when it is first needed."""

import logging
from collections.abc import Sequence

import trio

from ...fs.discovery.stall_watch import StallWatch
from ...fs.errors import Code, TideError
from ...fs.ids import ServerId, server_name
from ...fs.log import WarningLimiter
from ...fs.messages.hello import CLIENT
from ...fs.messages.locations import ServerAddress
from ...fs.ports import Ports
from ...fs.rpc.peer import Identity, Peer

log = logging.getLogger(__name__)


class _Attempt:
    """An attempt to connect, shared by all callers that wait for it."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.outcome: Peer | TideError | None = None


class Connections:
    """Connections by server id. ``host``: this machine's name; ``cluster``: the cluster's id."""

    def __init__(self, ports: Ports, host: str, cluster: str, nursery: trio.Nursery) -> None:
        self.watch = StallWatch(ports, Identity(cluster, CLIENT, 0).hello(), host, nursery)
        self._nursery = nursery
        self._peers: dict[int, Peer] = {}
        self._attempts: dict[int, _Attempt] = {}
        self._troubles: dict[int, TideError] = {}
        self._once = WarningLimiter(log)

    @property
    def trouble(self) -> str:
        """A description of the servers that were unreachable when last needed."""
        return "; ".join(error.detail for error in self._troubles.values())

    @property
    def busy(self) -> list[str]:
        """The servers with unanswered requests."""
        return [peer.name for peer in self._peers.values() if not peer.closed and peer.oldest_call]

    def now(self, address: ServerAddress) -> Peer | None:
        """The connection, if it is open."""
        self.watch.expect_call()
        peer = self._peers.get(address.server)
        return None if peer is None or peer.closed else peer

    def all_now(self, addresses: Sequence[ServerAddress]) -> list[Peer] | None:
        """The connections, if all are open. Otherwise returns None and starts to open the first
        missing one for next time, unless that has failed before."""
        peers = []
        for address in addresses:
            peer = self.now(address)
            if peer is None:
                if address.server not in self._troubles:
                    self._attempt(address)
                return None
            peers.append(peer)
        return peers

    async def to(self, address: ServerAddress) -> Peer:
        """An open connection. Raises DISCONNECTED with the failure of each of the server's
        addresses."""
        peer = self.now(address)
        if peer is not None:
            return peer
        attempt = self._attempt(address)
        await attempt.done.wait()
        if isinstance(attempt.outcome, TideError):
            raise attempt.outcome.copy()
        assert attempt.outcome is not None
        self.watch.expect_call()
        return attempt.outcome

    def close(self) -> None:
        """Close all connections."""
        for peer in self._peers.values():
            peer.close("the client is shutting down")
        self._peers.clear()

    def _attempt(self, address: ServerAddress) -> _Attempt:
        """The current attempt to connect, or a new one."""
        attempt = self._attempts.get(address.server)
        if attempt is None:
            attempt = self._attempts[address.server] = _Attempt()
            self._nursery.start_soon(self._try, address, attempt)
        return attempt

    async def _try(self, address: ServerAddress, attempt: _Attempt) -> None:
        attempt.outcome = TideError(Code.DISCONNECTED, "the client is shutting down")
        name = f"chunkserver {server_name(ServerId(address.server))}"
        try:
            attempt.outcome = self._peers[address.server] = await self.watch.connect(address)
            self._troubles.pop(address.server, None)
            self._once.recovered(name, "%s can be reached again", name)
        except TideError as error:
            attempt.outcome = self._troubles[address.server] = error
            self._once.warn(name, "%s", error)
        finally:
            del self._attempts[address.server]
            attempt.done.set()
