"""Compare three metaservers with one: mutations per second, and log syncs per mutation.

    python tests/bench/group.py [--seconds 3] [--rounds 3]

Callers create empty files over the RPC protocol, each in its own slot and one call at a time: first
one caller, then sixteen. The two groups are measured alternately. Each figure is the median of the
rounds. A sync is an fdatasync of the leader's operation log, counted by the leader.
"""

import argparse
import statistics
import sys
import time
from typing import NamedTuple

import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.hello import ANY_CLUSTER, CLIENT
from tidefs.fs.messages.meta import Create, MakeDirectory, OpenSession
from tidefs.fs.messages.raft import GetMetrics
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Mutation, Peer, connect, no_requests
from tidefs.tests.live_cluster import LiveCluster, temporary_cluster

CALLERS = (1, 16)
ROOT = 1
SYNCS = "log_syncs_total"


class Measured(NamedTuple):
    """The result of one measurement."""

    per_second: float
    syncs_per_change: float


def leader_address(cluster: LiveCluster) -> str:
    """Where the leader listens, from `tidefs cluster status`."""
    name = next(member["name"] for member in cluster.members() if member["role"] == "leader")
    return f"unix:{cluster.directory}/run/{name}.sock"


class Creator:
    """One session on the leader, and the directory in which it creates files."""

    def __init__(self, peer: Peer, session: int, directory: int) -> None:
        self.peer = peer
        self.session = session
        self.directory = directory
        self._sequences = [1] * 64
        self._made = 0
        self.suffix = b""
        """Appended to every name, to enlarge the log."""

    async def create(self, slot: int) -> None:
        """Create one empty file."""
        self._made += 1
        self._sequences[slot] += 1
        request = Create(
            parent=self.directory,
            name=b"file-%d" % self._made + self.suffix,
            kind=Kind.FILE,
            mode=0o644,
            uid=0,
            gid=0,
            device=0,
            exclusive=True,
            open=False,
        )
        mutation = Mutation(self.session, slot, self._sequences[slot])
        await self.peer.call(request, mutation=mutation)

    async def syncs(self) -> float:
        """How often the leader has synced its log so far."""
        metrics = await self.peer.call(GetMetrics())
        return dict(metrics.values)[SYNCS]

    async def work(self, callers: int, seconds: float) -> Measured:
        """Measure ``callers`` concurrent callers for ``seconds``."""
        before, made = await self.syncs(), self._made
        began = time.monotonic()
        with trio.move_on_after(seconds * 2):
            async with trio.open_nursery() as nursery:
                for slot in range(callers):
                    nursery.start_soon(self._repeat, slot, began + seconds)
        took_s, made = time.monotonic() - began, self._made - made
        return Measured(made / took_s, (await self.syncs() - before) / made)

    async def _repeat(self, slot: int, end: float) -> None:
        while time.monotonic() < end:
            await self.create(slot)

    async def work_until(self, callers: int, count: int) -> None:
        """Create files until there are ``count``."""

        async def repeat(slot: int) -> None:
            while self._made < count:
                await self.create(slot)

        async with trio.open_nursery() as nursery:
            for slot in range(callers):
                nursery.start_soon(repeat, slot)


async def open_creator(address: str, nursery: trio.Nursery, name: bytes) -> Creator:
    """Connect, open a session, and create a directory."""
    ports = Ports(RealClock(), RealRandomness(), None, RealNetwork())  # type: ignore[arg-type]
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    peer = await connect(ports, address, hello, no_requests, nursery)
    nonce = ports.randomness.bytes(16)
    opened = await peer.call(OpenSession(nonce, "bench", 1))
    made = await peer.call(
        MakeDirectory(parent=ROOT, name=name, mode=0o755, uid=0, gid=0),
        mutation=Mutation(opened.session, 0, 1),
    )
    return Creator(peer, opened.session, made.attributes.inode)


async def measure(addresses: dict[int, str], rounds: int, seconds: float) -> None:
    """Measure the groups alternately, and print the table."""
    found: dict[tuple[int, int], list[Measured]] = {}
    async with trio.open_nursery() as nursery:
        creators = {
            members: await open_creator(address, nursery, b"bench")
            for members, address in addresses.items()
        }
        for _ in range(rounds):
            for callers in CALLERS:
                for members, creator in creators.items():
                    measured = await creator.work(callers, seconds)
                    found.setdefault((members, callers), []).append(measured)
        nursery.cancel_scope.cancel()
    for callers in CALLERS:
        rates = {}
        for members in addresses:
            measured_here = found[members, callers]
            rates[members] = statistics.median(m.per_second for m in measured_here)
            syncs = statistics.median(m.syncs_per_change for m in measured_here)
            sys.stdout.write(
                f"{callers:3} callers, {members} members: {rates[members]:8,.0f} creates/s,"
                f" {syncs:.3f} syncs of the leader's log per create\n"
            )
        sys.stdout.write(
            f"{callers:3} callers: ratio of three members to one: {rates[3] / rates[1]:.2f}\n"
        )


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with temporary_cluster() as single, temporary_cluster(metaservers=3) as replicated:
        addresses = {1: leader_address(single), 3: leader_address(replicated)}
        trio.run(measure, addresses, options.rounds, options.seconds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
