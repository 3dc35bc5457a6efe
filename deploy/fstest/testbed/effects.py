"""How each fault is injected and repaired. An effect lasts for the duration of its block.

An effect does not repair its fault when the block is cancelled: the caller shields the block, or
leaves the repair to the janitor.
"""

import random
import signal
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import trio

from ....fs.errors import Code, TideError
from ....fs.messages.chunkservers import DrainChunkservers
from ....fs.messages.meta import GetStatus
from ....fs.messages.replica_count import SetReplicaCount
from ...admin.leader.session import open_session
from ...local_cluster.cluster import open_cluster
from ...local_cluster.cluster_directory import check_owner
from ...terminal.exits import Exit, Failure
from . import bitflips
from .clients import Client
from .health import Health
from .janitor import Janitor
from .process import Process
from .servers import ScratchServer, Servers
from .time_source import now_s
from .together import together


@asynccontextmanager
async def paused(process: Process) -> AsyncIterator[None]:
    """Pause a server or a client."""
    process.signal(signal.SIGSTOP)
    yield
    process.signal(signal.SIGCONT)


@asynccontextmanager
async def server_paused(servers: Servers, victim: ScratchServer) -> AsyncIterator[None]:
    """Pause a server."""
    async with servers.disturbed([victim]), paused(victim):
        yield


@asynccontextmanager
async def servers_killed(servers: Servers, victims: Sequence[ScratchServer]) -> AsyncIterator[None]:
    """Kill servers, and start them again."""
    async with servers.disturbed(victims):
        await together(victim.kill for victim in victims)
        yield
        await servers.start(victims)


@asynccontextmanager
async def leader_killed(health: Health, janitor: Janitor) -> AsyncIterator[None]:
    """Kill the leader of a cluster directory, and start it again. Failure, TideError."""
    assert health.target.cluster is not None
    directory = health.target.cluster.directory
    check_owner(directory)
    leader = (await health.ask(lambda observer: observer.wait_leader())).leader
    assert leader is not None
    servers = Servers(open_cluster(directory), janitor)
    try:
        victims = [server for server in servers.all if server.member.server == leader.server]
        if not any(victim.is_running for victim in victims):
            raise Failure(
                Exit.FAILURE, f"the leader does not run in {directory}: see `tidefs cluster status`"
            )
        async with servers_killed(servers, victims):
            yield
    finally:
        for server in servers.all:
            server.close()


@asynccontextmanager
async def client_killed(client: Client) -> AsyncIterator[None]:
    """Kill a client, and mount again."""
    await client.kill()
    yield
    await client.start()


@asynccontextmanager
async def taken_over(client: Client) -> AsyncIterator[None]:
    """Replace the process of a client."""
    await client.take_over()
    yield


@asynccontextmanager
async def fewer_replicas(health: Health, drained: Sequence[ScratchServer]) -> AsyncIterator[None]:
    """Lower the replica count by one, which lets a cluster without a spare chunkserver drain one.
    TideError."""
    target = health.target
    numbers = [server.member.server for server in drained]
    async with open_session(target, target.metaserver_addresses()) as session:
        replicas = (await session.call(GetStatus())).replicas_wanted
        await session.call(SetReplicaCount(replicas - 1))
        try:
            await session.call(DrainChunkservers(numbers))
        except TideError as error:
            if error.code is not Code.IN_USE:  # on a busy machine, another server may seem down
                raise
        yield
        await session.call(DrainChunkservers(numbers, undo=True))
        await session.call(SetReplicaCount(replicas))


@asynccontextmanager
async def power_lost(servers: Servers, victims: Sequence[ScratchServer]) -> AsyncIterator[None]:
    """Cut the power of servers. All of them are paused first, so that none acknowledges a request
    or reacts to a failed disk in between."""
    disks = [servers.disks[victim.name] for victim in victims]
    async with servers.disturbed(victims):
        await together(victim.pause for victim in victims)
        for disk in disks:
            disk.cut_power()
        await together(victim.kill for victim in victims)
        yield
        await together(disk.reboot for disk in disks)
        await servers.start(victims)
    servers.powered_s = now_s()


@asynccontextmanager
async def disks_full(
    servers: Servers, victims: Sequence[ScratchServer], spare_bytes: int
) -> AsyncIterator[None]:
    """Fill the disks of servers."""
    disks = [servers.disks[victim.name] for victim in victims]
    for disk in disks:
        await trio.to_thread.run_sync(disk.fill, spare_bytes)
    yield
    for disk in disks:
        await trio.to_thread.run_sync(disk.free)


@asynccontextmanager
async def bits_flipped(
    servers: Servers, victim: ScratchServer, blocks: dict[int, list[int]], rng: random.Random
) -> AsyncIterator[None]:
    """Damage blocks, given by chunk handle. The cluster must repair them by itself."""

    def flip_all() -> None:
        for handle, numbers in blocks.items():
            bitflips.flip(victim.data, handle, numbers, rng)

    servers.damaged = victim
    await victim.pause()
    await trio.to_thread.run_sync(flip_all)
    victim.signal(signal.SIGCONT)
    yield
