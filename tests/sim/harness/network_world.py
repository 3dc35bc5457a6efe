"""Hosts on a simulated network without a cluster, and the frames that they exchange."""

from collections.abc import Awaitable, Callable

import trio
from tidefs.fs.ports.network import Stream
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.network import SimulatedNetwork
from tidefs.tests.sim.harness.postman import Postman
from tidefs.tests.sim.harness.trace import Trace

FRAME_BYTES = 4
ADDRESS = "tcp:b:7"


def split(packet: bytes) -> list[str]:
    assert len(packet) % FRAME_BYTES == 0, "a packet is whole frames"
    return [packet[at : at + FRAME_BYTES].hex() for at in range(0, len(packet), FRAME_BYTES)]


def frame(number: int) -> bytes:
    return number.to_bytes(FRAME_BYTES, "big")


class World:
    """Hosts a and b, one connection from a to b."""

    def __init__(self, network_seed: str) -> None:
        self.trace = Trace()
        self.postman = Postman()
        self.network = SimulatedNetwork(self.postman, network_seed, self.trace, split)
        self.a, self.b = self.network.attach("a"), self.network.attach("b")
        self.accepted: list[Stream] = []

    async def connect(self, nursery: trio.Nursery) -> tuple[Stream, Stream]:
        listener = await self.b.listen(ADDRESS)

        async def keep(stream: Stream) -> None:
            self.accepted.append(stream)
            await trio.sleep_forever()

        nursery.start_soon(listener.accept_forever, keep)
        near = await self.a.connect(ADDRESS)
        await trio.sleep(1)
        return near, self.accepted[-1]


def simulate(
    body: Callable[[World, trio.Nursery], Awaitable[None]], network_seed: str = "seed"
) -> str:
    """Run ``body`` in virtual time, and return the digest of the trace."""

    async def main() -> str:
        world = World(network_seed)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.postman.run_forever)
            await body(world, nursery)
            nursery.cancel_scope.cancel()
        return world.trace.digest()

    return determinism.run(main, 1)
