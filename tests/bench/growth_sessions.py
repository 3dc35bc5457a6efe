"""The leader's memory for idle sessions, and the delay that one lost client adds to a failover.

The metaservers are separate processes. All clients run in this process, with one connection each.
"""

import os
import signal
import time
from dataclasses import dataclass
from pathlib import Path

import trio
from group import leader_address
from growth_state import own_bytes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages.hello import ANY_CLUSTER, CLIENT
from tidefs.fs.messages.leases import Claim, Recall, Returned
from tidefs.fs.messages.meta import (
    KeepAlive,
    MakeDirectory,
    OpenSession,
    ResumeSession,
    SetAttributes,
)
from tidefs.fs.messages.raft import GetMember
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Incoming, Mutation, Peer, connect
from tidefs.tests.live_cluster import temporary_cluster

ROOT = 1
KEEP_ALIVE_S = 3.0
AGAIN_S = 0.02
SETTLED_S = 1.0
"""The time after which all members know the sessions."""


@dataclass
class LeaseHolder:
    peer: Peer
    session: int


def give_up(incoming: Incoming) -> None:
    """Acknowledge a recall."""
    assert isinstance(incoming.request, Recall)
    incoming.reply(Returned(incoming.request.generation))


async def open_lease_holder(ports: Ports, address: str, nursery: trio.Nursery) -> LeaseHolder:
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    peer = await connect(ports, address, hello, give_up, nursery)
    opened = await peer.call(OpenSession(ports.randomness.bytes(16), "bench", 1, leases=True))
    return LeaseHolder(peer, opened.session)


def measure(sessions: int, mounts: int) -> list[str]:
    """The rows of the table."""
    with temporary_cluster() as cluster:
        taken = trio.run(_memory, leader_address(cluster), sessions)
    with temporary_cluster(metaservers=3) as cluster:
        waited_s = trio.run(_failover, leader_address(cluster), mounts)
    return [
        f"| memory of {sessions:,} sessions | MiB | {taken / MIB:,.1f} |",
        f"| failover, one of {mounts} mounts lost | s without changes | {waited_s:,.2f} |",
    ]


def _ports() -> Ports:
    return Ports(RealClock(), RealRandomness(), None, RealNetwork())  # type: ignore[arg-type]


async def _open(leader: str, count: int, nursery: trio.Nursery) -> list[LeaseHolder]:
    ports = _ports()
    found = [await open_lease_holder(ports, leader, nursery) for _ in range(count)]
    for session in found:
        nursery.start_soon(_keep_alive, session)
    return found


async def _keep_alive(session: LeaseHolder) -> None:
    """Renew the session until its connection closes."""
    try:
        while True:
            await session.peer.call(KeepAlive(session.session))
            await trio.sleep(KEEP_ALIVE_S)
    except TideError as error:
        if error.code is not Code.DISCONNECTED:
            raise


async def _memory(leader: str, sessions: int) -> int:
    async with trio.open_nursery() as nursery:
        (first,) = await _open(leader, 1, nursery)
        pid = (await first.peer.call(GetMember())).pid
        before = own_bytes(pid)
        await _open(leader, sessions, nursery)
        taken = own_bytes(pid) - before
        nursery.cancel_scope.cancel()
    return taken


async def _claim_directory(session: LeaseHolder, number: int) -> int:
    """Create a home directory for the session, and acquire a write lease on it."""
    request = MakeDirectory(parent=ROOT, name=b"home-%d" % number, mode=0o755, uid=0, gid=0)
    made = await session.peer.call(request, mutation=Mutation(session.session, 0, 1))
    assert (await session.peer.call(Claim(made.attributes.inode))).leased
    return made.attributes.inode


async def _failover(leader: str, mounts: int) -> float:
    """Kill the leader and one client; return the time until every other client completes a
    mutation."""
    directory = Path(leader.removeprefix("unix:")).parent
    others = [f"unix:{path}" for path in directory.glob("meta*.sock") if f"unix:{path}" != leader]
    async with trio.open_nursery() as nursery:
        sessions = await _open(leader, mounts, nursery)
        homes = [await _claim_directory(session, number) for number, session in enumerate(sessions)]
        await trio.sleep(SETTLED_S)
        pid = (await sessions[0].peer.call(GetMember())).pid
        began = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        async with trio.open_nursery() as working:
            for session, home in list(zip(sessions, homes, strict=True))[1:]:
                working.start_soon(_go_on, session, home, others, nursery)
        took_s = time.monotonic() - began
        nursery.cancel_scope.cancel()
    return took_s


async def _go_on(
    session: LeaseHolder, home: int, addresses: list[str], nursery: trio.Nursery
) -> None:
    """Resume the session at the new leader, and send one mutation."""
    await _resume(session, home, addresses, nursery)
    change, mutation = SetAttributes(home, mtime_now=True), Mutation(session.session, 0, 2)
    await session.peer.call(change, mutation=mutation, timeout_ms=60_000)


async def _resume(
    session: LeaseHolder, home: int, addresses: list[str], nursery: trio.Nursery
) -> None:
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    while True:
        for address in addresses:
            peer = await connect(_ports(), address, hello, give_up, nursery)
            try:
                await peer.call(ResumeSession(session.session, [], [], claims=[home]))
            except TideError as error:
                peer.close("it does not lead")
                if error.code not in (Code.NOT_LEADER, Code.UNAVAILABLE, Code.DISCONNECTED):
                    raise
            else:
                session.peer = peer
                nursery.start_soon(_keep_alive, session)
                return
        await trio.sleep(AGAIN_S)
