"""Drivers on fake disks that lose unsynced data: a single driver, or a connected group."""

import trio
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.ports import Ports
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.config import Duration, Size
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.replication.start import start_driver
from tidefs.metaserver.state.entries import FormatCluster
from tidefs.metaserver.storage.data_directory import configuration_of
from tidefs.metaserver.storage.recovery import recover
from tidefs.metaserver.storage.store_memory import MemoryStores

from .gated_disk import GatedDisk
from .live import until

SEGMENT_BYTES = 64 * 1024


class FakeClock:
    """A wall clock that the test sets, and trio's monotonic clock."""

    def __init__(self):
        self.wall = 1_000
        self.slept_ns = 0

    def monotonic_ns(self) -> int:
        return int(trio.current_time() * 1e9)

    def asleep_ns(self) -> int:
        return self.slept_ns

    def wall_ns(self) -> int:
        return self.wall


def config_of(server: int, **options) -> MetaserverConfig:
    return MetaserverConfig(
        cluster="cluster",
        server=server,
        data="data",
        listen=["unix:/nowhere"],
        trash=Duration(0),
        **options,
    )


async def start_one(disk, clock, *, server=1, stores=None, founders=None) -> Driver:
    """Recover a driver from a disk without running it. The default group has one member."""
    config = config_of(server, log_segment=Size(9 << 20))
    stores = stores or MemoryStores(disk)
    recovered = await recover(disk, stores, "cluster", segment_bytes=SEGMENT_BYTES)
    ports = Ports(clock, RealRandomness(), disk, None)
    driver = await start_driver(
        config, ports, recovered, founders or configuration_of([config.own_address])
    )
    driver.space = None
    return driver


class Members:
    """A group for the virtual clock, whose messages arrive at once or not at all.

    ``cut`` holds the (sender, receiver) pairs whose messages are dropped, and ``drivers`` the
    running members.
    """

    def __init__(self, nursery: trio.Nursery, count: int):
        self.nursery = nursery
        self.clock = FakeClock()
        places = [ServerAddress(server, "", []) for server in range(1, count + 1)]
        self.founders = configuration_of(places)
        self.disks = {place.server: GatedDisk() for place in places}
        self.drivers: dict[int, Driver] = {}
        self.sent = []
        self.cut: set[tuple[int, int]] = set()
        self._scopes: dict[int, trio.CancelScope] = {}

    async def start(self, *servers: int) -> None:
        for server in servers or sorted(self.disks):
            founders = self.founders if server in self.founders.voters else configuration_of([])
            disk = self.disks.setdefault(server, GatedDisk())
            driver = await start_one(disk, self.clock, server=server, founders=founders)
            self.drivers[server] = driver
            self._scopes[server] = trio.CancelScope()
            self.nursery.start_soon(self._run, driver, self._scopes[server])

    async def _run(self, driver, scope):
        with scope:
            await driver.run(self.send)

    def stop(self, server: int, *, crash: bool = True) -> None:
        """Stop a member. Unsynced data is lost if ``crash`` is true."""
        self._scopes.pop(server).cancel()
        del self.drivers[server]
        disk = self.disks[server]
        self.disks[server] = disk.after_crash() if crash else disk.after_kill()

    def send(self, envelopes):
        for envelope in envelopes:
            self.sent.append(envelope)
            receiver = self.drivers.get(envelope.receiver)
            if receiver and (envelope.sender, envelope.receiver) not in self.cut:
                receiver.deliver(envelope)

    def isolate(self, server: int) -> None:
        for other in self.disks:
            self.cut |= {(server, other), (other, server)}

    def heal(self) -> None:
        self.cut.clear()

    async def leader(self, *, but: int = 0) -> Driver:
        """Return the first running member that becomes leader."""
        found = []

        async def wait(driver, scope):
            await driver.wait_leading()
            found.append(driver)
            scope.cancel()

        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                for server, driver in self.drivers.items():
                    if server != but:
                        nursery.start_soon(wait, driver, nursery.cancel_scope)
        return found[0]

    def id_of(self, driver: Driver) -> int:
        (server,) = [server for server, one in self.drivers.items() if one is driver]
        return server

    def others(self, driver: Driver) -> list[Driver]:
        return [one for one in self.drivers.values() if one is not driver]

    async def settle(self) -> None:
        """Wait until all running members have applied the same entries."""
        await until(lambda: len({self._reach(driver) for driver in self.drivers.values()}) == 1)
        digests = {driver.state.digest() for driver in self.drivers.values()}
        assert len(digests) == 1

    def _reach(self, driver: Driver) -> tuple[int, int]:
        return driver.state.totals.applied_index, driver.oplog.last_index


async def formatted(members: Members) -> Driver:
    """Start the group, format the cluster and return the leader."""
    await members.start()
    leader = await members.leader()
    await leader.perform(FormatCluster("cluster", 1, 0o755, 0, 0))
    return leader
