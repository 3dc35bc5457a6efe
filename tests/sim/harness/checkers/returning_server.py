"""Reads from a chunkserver while it returns, as a mount with a cached layout would.

A mount does that only if it misses its cache in the moment before the repair, which is rare.
"""

from contextlib import suppress

import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages.chunk import ReadChunk
from tidefs.fs.messages.hello import ANY_CLUSTER, CLIENT
from tidefs.fs.ports import Ports
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import connect, no_requests

from ..cluster import Cluster, Process, Server
from .conditions import ViolationError

PAUSES_S = (0.01, 0.02, 0.05, 0.1, 0.3, 0.5)
CHUNKS_MAX = 8
TIMEOUT_S = 1.0


async def read_while_it_returns(cluster: Cluster, server: Server) -> None:
    """Raise ViolationError if the server gives out a replica that may have lost writes."""
    visitor = Process(cluster, f"reader{cluster.new_life()}")
    ports, scope = visitor.begin(visitor.no_disk())

    async def read() -> None:
        for pause_s in PAUSES_S:
            await trio.sleep(pause_s)
            with trio.move_on_after(TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    with suppress(TideError):
                        await _read_newest(ports, server, nursery)
                    nursery.cancel_scope.cancel()

    await visitor.live(scope, read)


async def _read_newest(ports: Ports, server: Server, nursery: trio.Nursery) -> None:
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    peer = await connect(ports, server.place.addresses[0], hello, no_requests, nursery)
    for handle in sorted(server.chunks())[-CHUNKS_MAX:]:
        with suppress(TideError):
            reply, _ = await peer.exchange(ReadChunk(handle, 0, 0, 1))
            if reply.lost >= reply.version:
                raise ViolationError(
                    f"{server.host} serves chunk {handle:x}, which may have lost writes"
                )
