"""A laptop behind a link of 1 Mbit/s, and the fixture that runs its scenes."""

import random
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.servers import DisconnectableServers
from tidefs.fs.limits import MIB

from ..harness import stage as stages
from ..harness.checkers.disconnection import met_servers
from ..harness.client_host import RESTART_AFTER_S
from ..harness.inside import orphans
from ..harness.network import SimulatedStream
from ..harness.stage import Stage, play
from ..harness.user import User

BYTES_PER_S = 125_000
AWAY_S = 30
"""Longer than the session lease."""
BIG = (b"big",)
CONTENT = random.Random(1).randbytes(4 * MIB)


class Laptop:
    """A machine whose connections share one queue in each direction, as behind a modem."""

    def __init__(self, stage: Stage, office: User) -> None:
        self.stage = stage
        self.office = office
        self.bytes = Counter[str]()
        self.bytes_per_s = BYTES_PER_S
        self._free_s = {"sent": 0.0, "received": 0.0}
        self.shapes: Callable[[SimulatedStream], bool] = lambda stream: True

    async def mount(self, mode: str = "coda") -> None:
        self.user = await self.stage.mount("laptop", mode)
        await self.user.entries(())

    async def restart(self) -> None:
        """kill -9, and a new mount on the same disk."""
        self.stage.remount("laptop")
        await trio.sleep(RESTART_AFTER_S + 5)

    def delay_s(self, direction: str, length: int) -> float:
        self.bytes[direction] += length
        now_s = trio.current_time()
        self._free_s[direction] = max(self._free_s[direction], now_s) + length / self.bytes_per_s
        return self._free_s[direction] - now_s

    @property
    def servers(self) -> DisconnectableServers:
        disconnection = self.stage.cluster.mounts["laptop"].disconnection
        assert disconnection is not None
        return disconnection.servers

    def order(self, order: Order) -> None:
        self.servers.connectivity.order = order
        self.servers.connection.decide()

    async def write_offline(self, content: bytes = CONTENT) -> None:
        self.order(Order.DISCONNECT)
        await put(self.user, content)
        self.order(Order.NONE)

    async def has(self, direction: str, count: int) -> None:
        await until(lambda: self.bytes[direction] >= count)

    def cut(self, *, hold: bool = False) -> None:
        for server in self.stage.cluster.servers():
            self.stage.cluster.network.block("laptop", server.host, hold=hold)
            self.stage.cluster.network.block(server.host, "laptop", hold=hold)

    def mend(self) -> None:
        for link in self.stage.cluster.network.blocked():
            self.stage.cluster.network.open(*link)

    async def go_away(self, *, hold: bool = False) -> None:
        self.cut(hold=hold)
        await trio.sleep(AWAY_S)
        self.mend()

    async def delivers(self, content: bytes) -> None:
        """Check that everything is sent, without a conflict, and that no staging file remains."""
        await met_servers(self.stage.cluster, "laptop")
        assert (await self.office.read_all(BIG))[1] == content
        assert [entry.name for entry in await self.office.entries(())] == [*BIG]
        await until(lambda: not orphans(self.stage.cluster))


Scene = Callable[[Laptop], Awaitable[None]]
Run = Callable[..., None]


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - virtual time
        await trio.sleep(0.1)


async def put(
    user: User, content: bytes, path: tuple[bytes, ...] = BIG, *, exclusive: bool = True
) -> None:
    file = await user.create(path, 0o644, exclusive=exclusive)
    for start in range(0, len(content), MIB):
        await file.write(start, content[start : start + MIB])
    await file.close()


async def patch(user: User, offset: int, data: bytes) -> None:
    file = await user.open(BIG)
    await file.write(offset, data)
    await file.fsync()
    await file.close()


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    laptops: list[Laptop] = []

    def arrival_s(stream: SimulatedStream, length: int) -> float:
        delay_s = 0.001
        if "laptop" in (stream.host, stream.peer.host) and laptops[0].shapes(stream):
            delay_s += laptops[0].delay_s("sent" if stream.host == "laptop" else "received", length)
        return trio.current_time() + delay_s

    monkeypatch.setattr(SimulatedStream, "_next_arrival_s", arrival_s)
    monkeypatch.setattr(stages, "QUIET_MAX_S", 400)

    def run(scene: Scene, mode: str = "coda") -> None:
        async def staged(stage: Stage) -> None:
            laptops.append(Laptop(stage, await stage.mount("office")))
            await laptops[0].mount(mode)
            await scene(laptops[0])

        play(staged)

    return run
