"""A write with the fencing token of a lost lock, sent directly to the chunkservers.

A correct client sends no such write after its session has expired, but a write can be in flight, or
the client can be faulty. This client sends a write that is valid except for the token.
"""

import os
from pathlib import Path

import trio
from tidefs.client.client import Identity, open_client
from tidefs.client.options import MountOptions
from tidefs.client.servers.chunks.client import ChunkClient
from tidefs.client.servers.connection_pool import Connections
from tidefs.deploy.admin.leader.target import Target
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.meta import GetLayout
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.tests.campaign.steps import CampaignError

HOST = "late"
LATE = b"late" * 1_000


def refusal(cluster: Path, path: Path, token: int) -> str:
    """Return the first chunkserver's error. Raises CampaignError if the write is accepted."""
    return trio.run(_write, Target(str(cluster)), os.stat(path).st_ino, token)


async def _write(target: Target, inode: int, token: int) -> str:
    ports = Ports(RealClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    assert target.cluster is not None
    servers = target.cluster.file.of(METASERVER)
    addresses = [
        address for server in servers for address in target.cluster.address_of(server).addresses
    ]
    async with trio.open_nursery() as nursery:
        client = await open_client(
            ports, Identity(addresses, HOST, os.getpid()), MountOptions(), nursery
        )
        connections = Connections(ports, HOST, client.meta.cluster, nursery)
        chunks = ChunkClient(ports, client.meta, connections, HOST)
        try:
            (place,) = (await client.meta.call(GetLayout(inode, 0, 1, False))).chunks
            await chunks.write(place, 0, [LATE], token)
        except TideError as error:
            if error.code is not Code.FENCED:
                raise
            return str(error)
        finally:
            connections.close()
            await client.close()
            nursery.cancel_scope.cancel()
    raise CampaignError(f"a write with token {token} was accepted")
