"""The longest iteration of the leader's event loop while large files are deleted.

The metaserver runs in this process, on synthetic files. The client and the chunkservers, which
store no data, run in another process.
"""

import gc
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import trio
from growth_state import CLUSTER, ROOT, SERVERS, Apart, Synthetic, apart, reports
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES, TIB
from tidefs.fs.messages.base import Done, Request
from tidefs.fs.messages.chunk import DeleteChunks, Heartbeat, Register
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.meta import KeepAlive, OpenSession, Unlink
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.config import Duration
from tidefs.fs.process.process import COLLECT_AFTER
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Handler, Incoming, Mutation, Peer, connect, no_requests
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.node import run_node
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.data_directory import format_directory
from tidefs.metaserver.storage.store_lmdb import LmdbStores

LONG_BYTES = 10**13
MANY_BYTES = 10**10
SOCKET = "meta.sock"
LOOK_S = 0.01


class Sizes(NamedTuple):
    """The chunk count of the large file, the number of other files, and their chunk count."""

    long: int = LONG_BYTES // CHUNK_BYTES
    files: int = 1_000
    chunks_each: int = MANY_BYTES // CHUNK_BYTES


QUICK = Sizes(long=10_000, files=100, chunks_each=20)


class Turns(trio.abc.Instrument):
    """Records the end time and CPU time of each event loop iteration."""

    def __init__(self) -> None:
        self.taken: list[tuple[float, float]] = []
        self._began = 0.0

    def after_io_wait(self, timeout: float) -> None:
        self._began = time.thread_time()

    def before_io_wait(self, timeout: float) -> None:
        self.taken.append((time.monotonic(), time.thread_time() - self._began))

    def longest_ms(self, begin: float, end: float) -> float:
        return max((1000 * took for at, took in self.taken if begin < at <= end), default=0.0)


def measure(sizes: Sizes) -> list[str]:
    """The rows of the table."""
    with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
        directory = Path(name)
        apart(lambda: trio.run(_fill, directory, sizes))
        others = Apart(lambda: trio.run(_use, directory, sizes))
        turns = Turns()
        phases = trio.run(_serve, directory, others, instruments=[turns])
    rows = []
    for what, (begin, end) in phases.items():
        rows.append(
            f"| longest loop iteration: {what} | CPU ms | {turns.longest_ms(begin, end):,.0f} |"
        )
    return rows


def _config(directory: Path) -> MetaserverConfig:
    address = f"unix:{directory}/{SOCKET}"
    return MetaserverConfig(
        cluster=CLUSTER, server=1, data=str(directory), listen=[address], trash=Duration(0)
    )


async def _fill(directory: Path, sizes: Sizes) -> None:
    config, disk = _config(directory), RealDisk(str(directory))
    identity = Identity(CLUSTER, METASERVER, config.server)
    await format_directory(disk, identity, config.data, config.founders("bench"))
    store = await LmdbStores(disk, str(directory), CLUSTER).open_empty()
    synthetic = Synthetic(State(store.kv), store.commit)
    synthetic.add_files([b"long"], sizes.long)
    names = [b"file-%d" % number for number in range(sizes.files)]
    synthetic.add_files(names, sizes.chunks_each)
    store.close()


async def _serve(directory: Path, others: Apart) -> dict[str, tuple[float, float]]:
    """Run the metaserver until the other process finishes; return the interval of each phase."""
    gc.set_threshold(*COLLECT_AFTER)  # as in a server's process
    ports = Ports(RealClock(), RealRandomness(), RealDisk(str(directory)), RealNetwork())
    stores = LmdbStores(ports.disk, str(directory), CLUSTER)
    async with trio.open_nursery() as nursery:
        await nursery.start(run_node, _config(directory), ports, stores)
        phases: dict[str, tuple[float, float]] = await trio.to_thread.run_sync(others.outcome)
        nursery.cancel_scope.cancel()
    return phases


class Chunkserver:
    """A fake chunkserver that stores no data and acknowledges every request."""

    def __init__(self, server: int, chunks: int) -> None:
        self.server = server
        self.left = chunks
        """The number of chunks whose deletion has not been requested yet."""

    async def start(self, directory: Path, nursery: trio.Nursery) -> None:
        peer = await _connect(directory, CHUNKSERVER, self.server, self._obey, nursery)
        place = ServerAddress(self.server, f"host{self.server}", [])
        await _insist(peer, Register(place, 1, 100 * TIB, 50 * TIB))
        nursery.start_soon(_repeat, peer, Heartbeat(100 * TIB, 50 * TIB))
        for report in reports(iter(range(1, self.left + 1))):
            await peer.call(report)

    def _obey(self, incoming: Incoming) -> None:
        if isinstance(incoming.request, DeleteChunks):
            self.left -= len(incoming.request.chunks)
        incoming.reply(Done())


async def _use(directory: Path, sizes: Sizes) -> dict[str, tuple[float, float]]:
    """Report chunks and delete files; return the interval of each phase."""
    while not (directory / SOCKET).exists():  # noqa: ASYNC110 - it is another process
        await trio.sleep(LOOK_S)
    phases = {}
    many = sizes.files * sizes.chunks_each
    servers = [Chunkserver(server, sizes.long + many) for server in SERVERS]
    async with trio.open_nursery() as nursery:
        began = time.monotonic()
        for server in servers:
            await server.start(directory, nursery)
        phases[f"chunkservers report {sizes.long + many:,} chunks"] = began, time.monotonic()
        client = await _connect(directory, CLIENT, 0, no_requests, nursery)
        session = (await client.call(OpenSession(bytes(16), "bench", 1))).session
        nursery.start_soon(_repeat, client, KeepAlive(session))
        names = [b"file-%d" % number for number in range(sizes.files)]
        sequence = 0
        for what, deleted, left in (
            (f"one file of {sizes.long:,} chunks is deleted", [b"long"], many),
            (f"{sizes.files:,} files of {sizes.chunks_each:,} chunks are deleted", names, 0),
        ):
            began = time.monotonic()
            for name in deleted:
                sequence += 1
                await client.call(Unlink(ROOT, name), mutation=Mutation(session, 0, sequence))
            while any(server.left > left for server in servers):  # noqa: ASYNC110
                await trio.sleep(LOOK_S)
            phases[what] = began, time.monotonic()
        nursery.cancel_scope.cancel()
    return phases


async def _insist(peer: Peer, request: Request[Any]) -> None:
    """Retry the request until the metaserver is the leader."""
    while True:
        try:
            await peer.call(request)
        except TideError as error:
            if error.code not in (Code.NOT_LEADER, Code.UNAVAILABLE):
                raise
            await trio.sleep(LOOK_S)
        else:
            return


async def _repeat(peer: Peer, request: Request[Any]) -> None:
    """Send the request every second, as a keep-alive."""
    while True:
        await peer.call(request)
        await trio.sleep(1)


async def _connect(
    directory: Path, role: str, server: int, handler: Handler, nursery: trio.Nursery
) -> Peer:
    ports = Ports(RealClock(), RealRandomness(), None, RealNetwork())  # type: ignore[arg-type]
    hello = Identity(CLUSTER, role, server).hello()
    return await connect(ports, _config(directory).listen[0], hello, handler, nursery)
