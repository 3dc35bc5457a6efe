"""A small cluster for one scripted scene: the test drives the clients and holds back messages.

The components are those of the long runs: servers and mounts as the product composes them, on
simulated ports. Only the faults that the scene injects occur, and every run of a scene is
identical.
"""

import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import replace
from typing import Any

import trio

from . import determinism
from .checkers.group_watch import GroupWatch
from .client_host import ClientHost
from .cluster import DRIFT_MAX, Cluster, Lies, Process, Server
from .compose import build_cluster, mount
from .crash_disk import CrashDisk
from .inside import observed
from .network import Weather
from .options import Options, Timeout
from .ports import SimulatedClock, SimulatedRandomness
from .trace import Trace
from .user import User

Scene = Callable[["Stage"], Awaitable[None]]

MOMENT_S = 1e-6
"""A sleep of this length returns once all other tasks are blocked, because only then does time
advance."""
QUIET_MAX_S = 200.0
"""A scene that has not finished within this time fails."""


class Script(Trace):
    """A trace whose lines can be awaited."""

    def __init__(self) -> None:
        super().__init__()
        self._awaited: list[tuple[tuple[str, ...], trio.Event]] = []

    def note(self, kind: str, text: str) -> None:
        super().note(kind, text)
        for words, seen in self._awaited:
            if all(word in text for word in words):
                seen.set()

    @contextmanager
    def awaiting(self, *words: str) -> Iterator[trio.Event]:
        """An event that is set by the next line with all of these words."""
        awaited = words, trio.Event()
        self._awaited.append(awaited)
        try:
            yield awaited[1]
        finally:
            self._awaited.remove(awaited)


class Stage:
    """The cluster and its mounts."""

    def __init__(
        self, cluster: Cluster, options: Options, script: Script, nursery: trio.Nursery
    ) -> None:
        self.cluster = cluster
        self.nursery = nursery
        self._options = options
        self._script = script
        self._hosts: dict[str, ClientHost] = {}
        self._left: dict[str, CrashDisk] = {}
        """The disks of killed clients, without what their tasks do as they are cancelled."""
        self._drifts: dict[str, float] = {}

    async def mount(
        self, host: str, mode: str = "strict", *, keeps_disk: bool = False, power_loss: str = ""
    ) -> User:
        """Mount on a machine of its own, until the scene ends. ``keeps_disk``: that of the
        killed mount of this host. ``power_loss``: the seed for what that disk has lost."""
        options = replace(self._options, mode=mode)
        client = ClientHost(self.cluster, host, mount(self.cluster, options, Lies()))
        client.clock.set_drift(self._drifts.get(host, 0.0))
        if keeps_disk:
            client.disk = self._left.pop(host, None) or deepcopy(self._hosts[host].disk)
            client.disk.kill()
            if power_loss:
                client.disk.crash(SimulatedRandomness(power_loss))
        self._hosts[host] = client
        sent, received = trio.open_memory_channel[User](1)

        async def stay(user: User) -> None:
            sent.send_nowait(user)
            await trio.sleep_forever()

        self.nursery.start_soon(client.once, stay)
        return await received.receive()

    def clock_of(self, host: str) -> SimulatedClock:
        """The clock of a mount's machine."""
        return self._hosts[host].clock

    def leader(self) -> Server:
        """The metaserver that leads."""
        leader = self.cluster.leader()
        assert leader is not None
        return leader

    async def seen(self, *words: str) -> None:
        """Wait until the trace has a new line with all these words (``c0>m1``, ``Claim#``), and the
        receiver of that message has processed it as far as it can without blocking."""
        with self._script.awaiting(*words) as event:
            await event.wait()
        await trio.sleep(MOMENT_S)

    @contextmanager
    def kept_back(self, sender: str, receiver: str) -> Iterator[None]:
        """Hold all packets from ``sender`` to ``receiver`` until the context ends."""
        self.cluster.network.block(sender, receiver, hold=True)
        try:
            yield
        finally:
            self.cluster.network.open(sender, receiver)

    async def let_half_pass(self, sender: str, receiver: str, word: str) -> None:
        """Wait until two messages with this word are held, and deliver the first."""
        network = self.cluster.network
        while sum(word in packet.what for packet in network.held(sender, receiver)) < 2:
            await self.seen(f"{sender}>{receiver} held", word)
        held = network.held(sender, receiver)
        while word not in (packet := held.pop(0)).what:
            packet.arrival()
        packet.arrival()
        await trio.sleep(MOMENT_S)

    def break_connections(self, host: str, other: str) -> None:
        """Reset all connections between two hosts."""
        port = self._hosts[host].port
        assert port is not None
        for end in port.connections():
            if end.peer.host == other:
                end.reset("the scene says so")

    def kill(self, host: str) -> None:
        """kill -9 of a client. The messages that it has sent still arrive."""
        self._left[host] = deepcopy(self._hosts[host].disk)
        Process.stop(self._hosts[host], machine=False)

    def remount(self, host: str, *, loses_power: bool = False) -> None:
        """kill -9 of a client, and a new mount on the same disk after RESTART_AFTER_S."""
        self._hosts[host].stop(machine=loses_power)

    def restart(self, server: Server) -> None:
        """kill -9, and a new process on the same disk."""
        server.stop(machine=False)
        server.start()

    def drift(self, host: str, direction: int) -> None:
        """Make a host's clock as fast (1) or as slow (-1) as is allowed, from now on."""
        self._drifts[host] = direction * DRIFT_MAX
        for process in self.cluster.processes():
            if process.host == host:
                process.clock.set_drift(self._drifts[host])


def play(scene: Scene, **options: Any) -> None:
    """Run a scene with ``options`` as in ``options.py``; the default is one server of each kind."""

    async def main() -> None:
        script = Script()
        watch = GroupWatch(script)
        chosen = replace(PLAIN, **options)
        with observed(watch):
            async with trio.open_nursery() as nursery:
                cluster = await build_cluster(1, chosen, script, watch, Lies(), nursery)
                cluster.network.weather = Weather()  # every message is one packet
                for server in cluster.servers():
                    server.start()
                with trio.move_on_after(QUIET_MAX_S) as timeout:
                    await scene(Stage(cluster, chosen, script, nursery))
                nursery.cancel_scope.cancel()
        assert not timeout.cancelled_caught, "\n".join(["it does not end:", *script.tail])

    determinism.run(main, 1)


PLAIN = replace(
    Options.draw(random.Random("stage"), None),
    members=1,
    timeout=Timeout(150, 600),
    checkpoint_entries=1_000,
    kept_state=False,
    chunkservers=1,
    replicas=1,
)
