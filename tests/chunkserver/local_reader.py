"""A client that reads the chunk files of a chunkserver on its own machine."""

from tidefs.client.servers.chunks.client import ChunkClient
from tidefs.client.servers.connection_pool import Connections
from tidefs.client.servers.counters import Counters
from tidefs.fs.chunk_blocks import BLOCK_BYTES
from tidefs.fs.messages.locations import ChunkLocation
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.round_trip import RoundTrip
from tidefs.tests.patient_clock import PatientClock

LENGTH = 5 * BLOCK_BYTES + 100
HANDLE = 7


class Metaservers:
    """The part of the metaserver client that a chunk client needs."""

    session = 5

    def __init__(self):
        self.counters = Counters()
        self.round_trip = RoundTrip


class Reader:
    """A client, and the expected contents of the chunk."""

    def __init__(self, house, disk="/"):
        self.meta = Metaservers()
        self.ports = ports = Ports(
            PatientClock(), RealRandomness(), RealDisk(str(disk)), RealNetwork()
        )
        self.connections = connections = Connections(ports, "here", "test", house.nursery)
        self.client = ChunkClient(ports, self.meta, connections, "here")
        self.place = ChunkLocation(0, HANDLE, 1, [server.place for server in house.servers], True)
        self.model = bytearray(LENGTH)
        self.version = 1

    async def write(self, offset, data, *, sync):
        await self.client.write(self.place, offset, [data], sync=sync)
        self.place = ChunkLocation(0, HANDLE, 1, self.place.replicas, False)
        self.model[offset : offset + len(data)] = data

    async def check(self, offset, length):
        coming = self.client.start_read(self.place, offset, length, self.version)
        found = await (coming or self.client.read(self.place, offset, length))
        assert b"".join(found) == bytes(self.model[offset : offset + length])

    def asked(self, name):
        return self.meta.counters.round_trips[name]
