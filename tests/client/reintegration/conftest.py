"""Laptops: complete ``coda`` clients, without FUSE, on one in-process cluster.

Tests disconnect and reconnect the clients explicitly. Everything else is product code: the journal
and containers on a disk, the offline emulation, and the reintegration.
"""

import os
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from tidefs.client.client import REINTEGRATION_MODE
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.reintegration.reintegration import Reintegration
from tidefs.client.coda.restart import open_cache, verify
from tidefs.client.modes import MODES
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import FILE_CACHE_BYTES
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.fs.ports import Ports
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.tables import volumes
from tidefs.tests.client.conftest import (
    FakeCluster,
    FakeMeta,
    Kernel,
    TrioClock,
    plain_parts,
    vfs_on,
)
from tidefs.tests.client.disconnected.offline import check_derived_records
from tidefs.tests.client.fake_chunks import FakeChunks
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness
from tidefs.tests.sim.harness.user import User

TIMEOUT_S = 300


class Link(FakeMeta):
    """One mount's link to the metaservers, which can be disconnected."""

    def __init__(self, cluster, *, leased):
        super().__init__(cluster, leased=leased)
        self.is_cut_off = False

    async def probe(self, timeout_ms):
        await self.cluster.weather.delay()

    def was_evicted(self, session):
        return False

    def set_offline(self, is_cut_off):
        self.is_cut_off = is_cut_off
        if is_cut_off:
            self.forget_leases()

    def forget_leases(self):
        """Drop the client's leases, as when its session lease expires."""
        for holders in self.cluster.leases.values():
            holders.pop(self, None)

    async def exchange(self, request, payload=(), *, session=None):
        if self.is_cut_off:
            raise TideError(Code.NOT_CACHED, type(request).__name__)
        return await super().exchange(request, payload, session=session)


class Laptop:
    """One machine with a mount. ``user`` is its only application."""

    def __init__(self, cluster, name, nursery, *, fsync_publishes=True):
        self._fsync_publishes = fsync_publishes
        self.cluster = cluster
        self.name = name
        self.disk = CrashDisk(SimulatedRandomness(name))
        self._nursery = nursery
        self._life = None

    async def start(self):
        """Mount, reusing the disk of any previous run."""
        self._tasks = nursery = await self._nursery.start(_hold_tasks)
        self._life = nursery.cancel_scope
        self.remote = Link(self.cluster, leased=True)
        ports = Ports(TrioClock(), SimulatedRandomness(self.name), self.disk, None)
        self.local, self.containers = await open_cache(ports, "test", FILE_CACHE_BYTES)
        self.servers = self.local.servers(ports, self.remote, lambda: self.parts)
        self.vfs = self._vfs("coda", self.servers, nursery, self.containers, self.servers)
        self.reintegration = Reintegration(
            self.local,
            self.servers,
            self.containers,
            self.vfs.core,
            self.name,
            self._courier,
        )
        self.parts = plain_parts(self.vfs, self.reintegration)
        for run in (
            self.vfs.run,
            self.servers.run,
            self._send,
            self.local.journal.run,
        ):
            nursery.start_soon(run)
        self.user = User(self.vfs, ())

    def _vfs(self, mode, meta, nursery, containers=None, local=None):
        chunks = FakeChunks(self.cluster)
        vfs = vfs_on(
            meta,
            chunks,
            TrioClock(),
            MODES[mode],
            nursery,
            containers,
            write_back=False,
            local=local,
            fsync_publishes=self._fsync_publishes,
        )
        vfs.kernel = Kernel()
        return vfs

    async def _send(self):
        await verify(self.containers)
        await self.reintegration.run()

    @asynccontextmanager
    async def _courier(self):
        nursery = await self._tasks.start(_hold_tasks)
        link = Link(self.cluster, leased=True)
        vfs = self._vfs(REINTEGRATION_MODE, link, nursery)
        try:
            yield vfs.core
        finally:
            with trio.CancelScope(shield=True):
                await vfs.close()
            link.forget_leases()
            nursery.cancel_scope.cancel()

    # --- the connection

    async def leave(self):
        """Cache the whole tree, then disconnect."""
        await self.tree()
        self.servers.connectivity.order = Order.DISCONNECT
        self.servers.connection.decide()
        assert self.servers.state is State.DISCONNECTED

    async def come_back(self):
        """Reconnect, and wait until all changes are reintegrated."""
        self.servers.connectivity.order = Order.NONE
        with trio.fail_after(TIMEOUT_S):
            while self.servers.state is not State.CONNECTED:
                await self.servers.changed.wait()
        assert not self.local.log

    async def come_back_paused(self):
        """Reconnect, and wait until only paused changes remain. Return the cause."""
        self.servers.connectivity.order = Order.NONE
        with trio.fail_after(TIMEOUT_S):
            while not self.reintegration.pauses.only_paused:  # noqa: ASYNC110
                await trio.sleep(0.1)
        return self.reintegration.pauses.causes.description

    def kill(self):
        """kill -9."""
        self._life.cancel()
        self.remote.forget_leases()
        self.disk.kill()

    async def stop(self):
        """Unmount."""
        if self._life is not None:
            await self.vfs.close()
            self._life.cancel()

    # --- what the application does

    async def put(self, path, data, at=0):
        """Write to a file in place, creating it if necessary."""
        names = _names(path)
        try:
            file = await self.user.open(names)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            file = await self.user.create(names, 0o644)
        if data:
            await file.write(at, data)
        await file.close()

    async def append(self, path, data):
        """Write to a file with O_APPEND."""
        file = await self.user.open(_names(path), os.O_WRONLY | os.O_APPEND)
        await file.write(0, data)
        await file.close()

    async def remove(self, path):
        """rm -r."""
        attributes = await self.user.look(_names(path))
        if attributes.kind is not Kind.DIRECTORY:
            await self.user.unlink(_names(path))
            return
        for name in [entry.name.decode() for entry in await self.user.entries(_names(path))]:
            await self.remove(f"{path}/{name}")
        await self.user.rmdir(_names(path))

    async def move(self, path, new_path):
        """mv."""
        await self.user.rename(_names(path), _names(new_path), 0)

    async def mkdir(self, path):
        """mkdir."""
        await self.user.mkdir(_names(path), 0o755)

    async def symlink(self, path, target):
        """ln -s."""
        await self.user.symlink(_names(path), target)

    async def link(self, path, new_path):
        """ln."""
        await self.user.link(_names(path), _names(new_path))

    async def chmod(self, path, mode):
        """chmod."""
        await self.user.change(_names(path), NewAttributes(mode=mode))

    async def look(self, path):
        """lstat(2)."""
        return await self.user.look(_names(path))

    async def get(self, path):
        """Return the contents of a file."""
        return (await self.user.read_all(_names(path)))[1]

    async def tree(self, path="/"):
        """Return a subtree by path: contents for files, targets for symlinks, None for
        directories."""
        found = {}
        for entry in await self.user.entries(_names(path)):
            below = f"{path.rstrip('/')}/{entry.name.decode()}"
            kind = entry.attributes.kind.name
            if kind == "DIRECTORY":
                found[below] = None
                found.update(await self.tree(below))
            elif kind == "SYMLINK":
                found[below] = "-> " + (await self.user.readlink(_names(below))).decode()
            else:
                found[below] = await self.get(below)
        return found

    def conflicts(self):
        """Return the conflict list."""
        return [conflict for _, conflict in self.local.conflicts.all()]


def _names(path):
    return tuple(name.encode() for name in path.split("/") if name)


async def _hold_tasks(task_status):
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        with suppress(trio.Cancelled):
            await trio.sleep_forever()


@asynccontextmanager
async def laptops(*names, cluster=None, **options):
    """Yield mounted laptops on one cluster, and check the cluster's state at the end."""
    cluster = cluster or FakeCluster()
    async with trio.open_nursery() as nursery:
        found = [Laptop(cluster, name, nursery, **options) for name in names]
        for laptop in found:
            await laptop.start()
        yield found
        for laptop in found:
            await laptop.stop()
            check_derived_records(laptop.local.tree)
        nursery.cancel_scope.cancel()
    assert check(cluster.state) == []


@pytest.fixture
def two(autojump_clock):
    """``async with two() as (anna, bert)``. Under pytest-trio, a test runs in virtual time only if
    the clock is among its own arguments."""
    return lambda **options: laptops("anna", "bert", **options)


def set_quota(laptop, volume=ROOT, *, bytes_max=0, inodes_max=0):
    laptop.cluster.apply(SetVolume(volume, Settings(bytes_max=bytes_max, inodes_max=inodes_max)))


@pytest.fixture
def denying(monkeypatch):
    """The servers deny access instead of reporting an exceeded quota, so a quota selects the
    changes that they refuse permanently."""

    def error(code, *detail):
        return TideError(Code.ACCESS_DENIED if code is Code.OVER_QUOTA else code, *detail)

    monkeypatch.setattr(volumes, "TideError", error)


@pytest.fixture(params=["paused", "denied"])
def is_refused(request):
    """``await is_refused(anna, bert, remote, **quota)`` reconnects Anna under a quota, and checks
    that the servers have the tree ``remote``. It returns True if they have denied the changes.
    Otherwise it checks that the pause ends with the quota, and that everything arrives.
    ``paused``: the tree during the pause, if it differs."""

    async def denied(anna, bert, remote, paused=None, **quota):
        set_quota(anna, **quota)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == remote
        return True

    async def waiting(anna, bert, remote, paused=None, **quota):
        local = await anna.tree()
        set_quota(anna, **quota)
        assert "quota" in await anna.come_back_paused()
        assert await bert.tree() == (remote if paused is None else paused)
        assert await anna.tree() == local
        set_quota(anna)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == local
        assert not anna.conflicts()
        return False

    if request.param == "paused":
        return waiting
    request.getfixturevalue("denying")
    return denied
