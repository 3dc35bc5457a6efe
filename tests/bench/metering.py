"""The CPU time that measuring adds to a request, as a ratio.

Run it: ``python tests/bench/metering.py``. A real metaserver answers lookups and creations from a
client in the same process, over a Unix socket, one at a time. The modes alternate, and the best
round of each counts. For clients, the meter alone is compared with one such round trip.
"""

import itertools
import tempfile
import time

import click
import trio
from tidefs.client.servers.counters import Counters, Timings, TransferMeter
from tidefs.fs.messages import meta
from tidefs.fs.messages.chunk import ChunkData, ReadChunk
from tidefs.fs.messages.monitoring import GetActivity, GetSamples
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.tests.metaserver.live import Metaserver

ROUNDS = 60
REQUESTS = 100
MODES = {"off": None, "metrics": GetSamples(), "top": GetActivity()}


class Server(Metaserver):
    def ports(self):
        return Ports(RealClock(), RealRandomness(), self.disk, RealNetwork())


async def server_cost(nursery, directories):
    """The best time per request in seconds, by request type and mode."""
    clients, names = {}, map(str, itertools.count())
    for mode, directory in zip(MODES, directories, strict=True):
        clients[mode] = await (await Server(directory, nursery).start()).client()
        await clients[mode].create("file")
    kinds = {
        "Lookup": lambda client: client.call(meta.Lookup(1, b"file")),
        "Create": lambda client: client.create(next(names)),
    }
    best = {}
    for _, kind, mode in itertools.product(range(ROUNDS), kinds, MODES):
        await clients[mode].call(MODES[mode] or meta.KeepAlive(clients[mode].session))
        await clients[mode].call(meta.KeepAlive(clients[mode].session))
        began = time.process_time()
        for _ in range(REQUESTS):
            await kinds[kind](clients[mode])
        seconds = (time.process_time() - began) / REQUESTS
        best[kind, mode] = min(seconds, best.get((kind, mode), seconds))
    return best


def client_cost(mode):
    """The best time in seconds that the meter adds to one chunk read."""
    counters = Counters()
    meter = TransferMeter(RealClock(), counters)
    counters.timings = Timings() if mode == "metrics" else None
    if mode == "top":
        meter.take()
    request, reply, rounds = ReadChunk(1, 1, 0, 4), ChunkData(1), []
    for _ in range(ROUNDS):
        began = time.process_time()
        for _ in range(REQUESTS):
            meter.timed(request, (), slice)(reply, b"data")
        rounds.append((time.process_time() - began) / REQUESTS)
    return min(rounds)


async def main():
    with tempfile.TemporaryDirectory() as top:
        directories = [tempfile.mkdtemp(dir=top) for _ in MODES]
        async with trio.open_nursery() as nursery:
            best = await server_cost(nursery, directories)
            nursery.cancel_scope.cancel()
    for (kind, mode), seconds in best.items():
        click.echo(f"{kind:8}{mode:9}{seconds * 1e6:7.1f} us {seconds / best[kind, 'off']:6.3f}")
    for mode in MODES:
        seconds = client_cost(mode)
        ratio = 1 + seconds / best["Lookup", "off"]
        click.echo(f"{'client':8}{mode:9}{seconds * 1e6:+7.1f} us {ratio:6.3f}")


if __name__ == "__main__":
    trio.run(main)
