"""A chunk client with scripted chunkservers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
from tidefs.client.servers.chunks.client import ChunkClient
from tidefs.client.servers.connection_pool import Connections
from tidefs.client.servers.counters import Counters
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.chunk import ChunkData, ReadChunk, SyncChunk, WriteChunk, Written
from tidefs.fs.messages.hello import CHUNKSERVER
from tidefs.fs.messages.locations import ChunkLocation
from tidefs.fs.messages.meta import ReportFailure
from tidefs.fs.round_trip import RoundTrip
from tidefs.tests.client.fake_servers import CLUSTER, Fake, World, always

DATA = b"0123456789"
READ = (ChunkData(3), DATA)
WRITTEN = Written(1)


class Reports:
    """A fake of the metaserver interface that the chunk client uses."""

    session = 500

    def __init__(self) -> None:
        self.reports: list[ReportFailure] = []
        self.counters = Counters()
        self.round_trip = RoundTrip

    async def call(self, request: Any, payload: Any = ()) -> Done:
        self.reports.append(request)
        return Done()


class Cluster:
    def __init__(self, world: World, servers: list[Fake], host: str = "client") -> None:
        self.world = world
        self.servers = servers
        self.reports = Reports()
        ports = world.ports(host)
        self.connections = Connections(ports, host, CLUSTER, world.nursery)
        self.client = ChunkClient(ports, self.reports, self.connections, host)

    def place(self, *, handle: int = 9, fresh: bool = False) -> ChunkLocation:
        return ChunkLocation(0, handle, 3, [server.place for server in self.servers], fresh)

    async def read(self, **more: Any) -> bytes:
        return b"".join(await self.client.read(self.place(**more), 0, len(DATA)))


@asynccontextmanager
async def cluster(count: int, host: str = "client") -> AsyncIterator[Cluster]:
    async with trio.open_nursery() as nursery:
        world = World(nursery)
        servers = [
            await Fake(world, f"chunk-{n}", CHUNKSERVER, 0xABC00 + n).start() for n in range(count)
        ]
        for server in servers:
            server.rules += [
                always(ReadChunk, READ),
                always(WriteChunk, WRITTEN),
                always(SyncChunk, Done()),
            ]
        yield Cluster(world, servers, host)
        nursery.cancel_scope.cancel()
