"""The cost of one write when many sessions hold leases on the file and on many other files.

    python tests/bench/leases.py [--sessions 1000] [--files 100] [--rounds 5]

Each session lists the file's directory and receives a lease on every entry. All sessions run in
this process, with one connection each, and answer a Recall immediately. The time is the latency of
one SetAttributes from another session, so it includes this process's handling of the recalls. CPU
and memory are the leader's. Prints one Markdown row (median of the rounds) each for no lease
holder, one holder, and all sessions.
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import trio
from group import Creator, group, open_creator
from tidefs.fs.messages.hello import ANY_CLUSTER, CLIENT
from tidefs.fs.messages.leases import Recall, Returned
from tidefs.fs.messages.meta import KeepAlive, OpenSession, ReadDirectory, SetAttributes
from tidefs.fs.messages.raft import GetMember, GetMetrics
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Incoming, Mutation, Peer, connect

KEEP_ALIVE_S = 3.0


class Cost(NamedTuple):
    """The cost of one write."""

    took_ms: float
    cpu_ms: float


class LeaseHolder:
    """A session that accepts leases."""

    def __init__(self, peer: Peer, session: int) -> None:
        self.peer = peer
        self.session = session

    async def keep_alive(self) -> None:
        while True:
            await self.peer.call(KeepAlive(self.session))
            await trio.sleep(KEEP_ALIVE_S)


def give_up(incoming: Incoming) -> None:
    """Acknowledge a recall."""
    assert isinstance(incoming.request, Recall)
    incoming.reply(Returned(incoming.request.generation))


async def open_lease_holder(ports: Ports, address: str, nursery: trio.Nursery) -> LeaseHolder:
    hello = Identity(ANY_CLUSTER, CLIENT, 0).hello()
    peer = await connect(ports, address, hello, give_up, nursery)
    opened = await peer.call(OpenSession(ports.randomness.bytes(16), "bench", 1, leases=True))
    return LeaseHolder(peer, opened.session)


def cpu_ms(pid: int) -> float:
    """The cumulative CPU time of the process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1000 / os.sysconf("SC_CLK_TCK")


def resident_kib(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line.split()[1] for line in lines if line.startswith("VmRSS:")))


class Bench:
    """One writer, and the sessions that can hold leases on its file."""

    def __init__(self, writer: Creator, pid: int, files: int, holders: list[LeaseHolder]) -> None:
        self._writer = writer
        self._pid = pid
        self._files = files
        self._inode = 0
        self._holders = holders
        self._sequence = 1

    async def write(self) -> Cost:
        self._sequence += 1
        mutation = Mutation(self._writer.session, 1, self._sequence)
        request = SetAttributes(self._inode, mtime_now=True)
        used, began = cpu_ms(self._pid), time.perf_counter()
        await self._writer.peer.call(request, mutation=mutation)
        took = time.perf_counter() - began
        return Cost(took * 1000, cpu_ms(self._pid) - used)

    async def lease(self, count: int) -> None:
        """Make ``count`` sessions acquire leases on the files."""
        question = ReadDirectory(self._writer.directory, 0, self._files)
        self._inode = (await self._writer.peer.call(question)).entries[0].attributes.inode
        for holder in self._holders[:count]:
            listing = await holder.peer.call(question)
            assert listing.leased
            assert len(listing.entries) == self._files

    async def row(self, count: int, rounds: int) -> str:
        costs = []
        for _ in range(rounds):
            await self.lease(count)
            costs.append(await self.write())
        took, cpu = (statistics.median(column) for column in zip(*costs, strict=True))
        return f"| {count:,} | {took:,.1f} | {cpu:,.0f} |"


async def measure(address: str, sessions: int, files: int, rounds: int) -> None:
    """Print the table."""
    ports = Ports(RealClock(), RealRandomness(), None, RealNetwork())  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        writer = await open_creator(address, nursery, b"promises")
        for _ in range(files):
            await writer.create(0)
        pid = (await writer.peer.call(GetMember())).pid
        before = resident_kib(pid)
        holders = [await open_lease_holder(ports, address, nursery) for _ in range(sessions)]
        for holder in holders:
            nursery.start_soon(holder.keep_alive)
        connected = resident_kib(pid)
        bench = Bench(writer, pid, files, holders)
        sys.stdout.write(
            f"| sessions with leases on {files:,} files | one write to one of them, ms |"
            " leader's CPU, ms |\n|---:|---:|---:|\n"
        )
        for count in (0, 1, sessions):
            sys.stdout.write(await bench.row(count, rounds) + "\n")
        await bench.lease(sessions)
        told = dict((await writer.peer.call(GetMetrics())).values)
        sys.stdout.write(
            f"\nleader: {before:,} KiB resident, {connected - before:,} more with {sessions:,}"
            f" sessions, {resident_kib(pid) - connected:,} more with {told['promises_held']:,.0f}"
            f" leases; {told['recalls_sent_total']:,.0f} recalls sent, the longest took"
            f" {told['recall_longest_ms']:,.0f} ms\n"
        )
        nursery.cancel_scope.cancel()


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--sessions", type=int, default=1000)
    parser.add_argument("--files", type=int, default=100, help="leases per session")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name,
        group(Path(name) / "one", 1) as address,
    ):
        trio.run(measure, address, options.sessions, options.files, options.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
