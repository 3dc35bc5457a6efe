"""A ``coda`` mount on the in-process cluster, with a link that tests can break.

Everything except the network is product code: the journal, the emulator, the containers, and the
client that reintegrates the changes after reconnection.
"""

from contextlib import asynccontextmanager

import trio
from tidefs.client.client import REINTEGRATION_MODE
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.reintegration.reintegration import Reintegration
from tidefs.client.coda.restart import open_cache, verify
from tidefs.client.modes import MODES
from tidefs.client.vfs.interface import Caller
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import FILE_CACHE_BYTES
from tidefs.fs.ports import Ports
from tidefs.tests.client.conftest import (
    FakeMeta,
    Kernel,
    TrioClock,
    plain_parts,
    settled,
    show_parts,
    vfs_on,
)
from tidefs.tests.client.fake_chunks import FakeChunks
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

ME = Caller(1000, 1000, 1, 0o022)
ROOT = 1


class Link:
    """A mount's link to the metaservers; stands in for ``MetaClient``.

    With ``silent``, nothing is delivered. With ``deaf``, requests are delivered but replies are
    not.
    """

    def __init__(self, meta):
        self.meta = meta
        self.round_trip_ms = 1
        self.silent = self.deaf = self.cut_off = False
        self.is_linked = True
        self._changed = trio.Event()

    def __getattr__(self, name):
        return getattr(self.meta, name)

    def was_evicted(self, session):
        return False

    def set_offline(self, cut_off):
        self.cut_off = cut_off
        self._tell()

    def _tell(self):
        self._changed.set()
        self._changed = trio.Event()

    def go(self, *, silent=False, deaf=False):
        """Set the failure mode of the link."""
        self.silent, self.deaf = silent, deaf
        self._tell()

    async def works(self):
        """Return when requests are answered."""
        while self.silent or self.deaf:
            await self._changed.wait()

    async def probe(self, timeout_ms):
        with trio.move_on_after(timeout_ms / 1000):
            await trio.sleep(self.round_trip_ms / 1000)
            await self.works()
            return
        raise TideError(Code.TIMED_OUT, "the link")

    async def _let_through(self, is_blocked):
        while True:
            if self.cut_off:
                raise TideError(Code.NOT_CACHED, "the link")
            if not is_blocked():
                return
            await self._changed.wait()

    async def call(self, request, payload=(), *, session=None):
        return (await self.exchange(request, payload, session=session))[0]

    def start(self, request, payload=()):
        return self.call(request, payload)

    def start_exchange(self, request):
        return self.exchange(request)

    async def exchange(self, request, payload=(), *, session=None):
        await self._let_through(lambda: self.silent)
        answer = await self.meta.exchange(request, payload, session=session)
        await self._let_through(lambda: self.silent or self.deaf)
        return answer


class LinkedChunks(FakeChunks):
    """The chunkservers behind the link. With ``are_down``, none is running."""

    def __init__(self, cluster, link):
        super().__init__(cluster)
        self._link = link
        self.are_down = False

    async def _pass(self):
        await self._link.works()
        if self.are_down:
            raise TideError(Code.UNAVAILABLE, "no chunkserver runs")

    def start_read(self, place, offset, length, version):
        return None

    async def read(self, place, offset, length):
        await self._pass()
        return await super().read(place, offset, length)

    async def write(self, *arguments, **named):
        await self._pass()
        await super().write(*arguments, **named)


def forget_leases(cluster, meta):
    """Drop the client's leases, as when its session lease expires."""
    for leased in cluster.leases.values():
        leased.pop(meta, None)


class CutMount:
    """A mount with controls for its link."""

    def __init__(self, cluster, link, chunks, vfs, servers, local, containers, kernel):
        self.chunks = chunks
        self.cluster = cluster
        self.wire = link
        self.vfs = vfs
        self.servers = servers
        self.local = local
        self.containers = containers
        self.kernel = kernel

    def __getattr__(self, name):
        method = getattr(self.vfs, name)

        async def call(*arguments, **named):
            return await settled(method(*arguments, **named))

        return call

    async def reaches(self, state):
        while self.servers.state is not state:
            await self.servers.changed.wait()

    async def leave(self, *, expires=False):
        """Break the link. With ``expires``, the outage outlasts the session lease."""
        self.wire.go(silent=True)
        await self.reaches(State.DISCONNECTED)
        if expires:
            self.wire.meta.expire_session()
        forget_leases(self.cluster, self.wire.meta)

    async def come_back(self):
        """Restore the link and wait until all changes are reintegrated."""
        if self.wire.meta.session not in self.cluster.metas:
            self.wire.meta.lose_session()
        self.wire.go()
        await self.reaches(State.CONNECTED)

    async def write_file(self, parent, name, content, flags=0):
        """Create, write and close a file, and return its inode number."""
        known, opened = await self.create(parent, name, 0o644, flags | 2, ME)
        await self.write(opened.handle, 0, content)
        await self.flush(opened.handle)
        await self.release(opened.handle)
        return known.attributes.inode

    async def read_file(self, inode):
        opened = await self.open(inode, 0)
        try:
            return bytes(await self.read(opened.handle, 0, 1 << 30))
        finally:
            await self.release(opened.handle)


@asynccontextmanager
async def on_a_link(cluster, *, disk=None, linked=True, **options):
    """Yield a ``coda`` mount. ``linked`` says whether a server is reachable at startup."""
    disk = disk or CrashDisk(SimulatedRandomness("the mount's disk"))
    mode = MODES["coda"]
    async with trio.open_nursery() as nursery:
        ports = Ports(TrioClock(), SimulatedRandomness("the mount"), disk, None)
        link = Link(FakeMeta(cluster, leased=True))
        link.is_linked = linked
        local, containers = await open_cache(ports, "test", FILE_CACHE_BYTES)
        servers = local.servers(ports, link, lambda: mount.parts)
        link.is_linked = True
        chunks = LinkedChunks(cluster, link)
        vfs = vfs_on(
            servers, chunks, ports.clock, mode, nursery, containers, local=servers, **options
        )
        vfs.kernel = kernel = Kernel()
        show_parts(vfs)
        nursery.start_soon(vfs.run)

        @asynccontextmanager
        async def courier():
            meta = FakeMeta(cluster, leased=True)
            async with trio.open_nursery() as own:
                nfs = MODES[REINTEGRATION_MODE]
                vfs = vfs_on(meta, chunks, ports.clock, nfs, own, write_back=False)
                try:
                    yield vfs.core
                finally:
                    with trio.CancelScope(shield=True):
                        await vfs.close()
                    forget_leases(cluster, meta)
                    own.cancel_scope.cancel()

        sender = Reintegration(local, servers, containers, vfs.core, "laptop", courier)
        nursery.start_soon(servers.run)
        nursery.start_soon(sender.run)
        nursery.start_soon(local.journal.run)
        nursery.start_soon(verify, containers)
        mount = CutMount(cluster, link, chunks, vfs, servers, local, containers, kernel)
        mount.parts = plain_parts(vfs, sender)
        await mount.getattr(ROOT, None)  # as a kernel does
        yield mount
        await vfs.close()
        nursery.cancel_scope.cancel()


__all__ = ["ME", "ROOT", "CutMount", "Order", "State", "on_a_link"]
