"""The servers of a cluster directory: creates, starts and guards them."""

import math
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path

import trio

from ...local_cluster.cluster import Cluster, make_directory, open_or_create
from ...local_cluster.cluster_directory import LOCK_FILE, locked_if_free
from ...local_cluster.cluster_file import Member, Shape
from ...local_cluster.data_directories import DATA
from ...local_cluster.mount_refs import keep_running
from ...local_cluster.processes import wait_ready
from .disks import Disk
from .janitor import Janitor
from .network import Network, RelayedCluster
from .process import Process
from .together import together

TEMPORARY = Shape(metaservers=3, chunkservers=3, replicas=3, tcp=False)
LOCK_POLL_S = 0.05


class ScratchServer(Process):
    """One member of a cluster directory."""

    def __init__(self, member: Member, directory: Path) -> None:
        super().__init__(member.name, directory)
        self.member = member
        self.data = directory / DATA
        self.skip_log()


class Servers:
    """The members of ``cluster``, with the disks and the network that the test has given them."""

    def __init__(self, cluster: Cluster, janitor: Janitor) -> None:
        self.cluster = cluster
        self.all = [
            ScratchServer(member, cluster.member_directory(member))
            for member in cluster.file.members
        ]
        self.disks: dict[str, Disk] = {}
        self.network: Network | None = None
        self.damaged: ScratchServer | None = None
        """The chunkserver with flipped bits, until fsck has confirmed their repair."""
        self.powered_s = -math.inf
        """When the last power loss ended."""
        self._janitor = janitor
        self._lock = ExitStack()
        self._holders = 0
        self._locking = trio.Lock()
        self._launching = trio.Lock()
        running = cluster.running()
        for server in self.all:
            if server.name in running:
                server.follow(running[server.name])

    @classmethod
    async def temporary(
        cls, janitor: Janitor, *, has_relay: bool, has_disks: bool, shape: Shape = TEMPORARY
    ) -> "Servers":
        """Create a cluster, without starting it. Failure."""
        layout = janitor.layout
        cluster = await trio.to_thread.run_sync(_create, layout.cluster, shape)
        if has_relay:
            servers = cls(relayed := RelayedCluster(cluster), janitor)
            servers.network = Network(relayed, layout.relay)
        else:
            servers = cls(cluster, janitor)
        if has_disks:
            servers.disks = {
                server.name: Disk(layout.disks / server.name, server.data) for server in servers.all
            }
            await together(disk.create for disk in servers.disks.values())
        return servers

    def of(self, role: str) -> list[ScratchServer]:
        """The servers with a role."""
        return [server for server in self.all if server.member.role == role]

    async def start(self, servers: Sequence[ScratchServer]) -> None:
        """Start servers, and wait until they listen. Raises Failure if one of them does not."""
        await together(partial(self._start, server) for server in servers)

    async def _start(self, server: ScratchServer) -> None:
        async with nullcontext() if self.network is None else self.network.starting(server.member):
            async with self._launching:
                [spawned] = await trio.to_thread.run_sync(self.cluster.launch, [server.member])
            server.follow(spawned.process.pid, spawned.process)
            failures = await trio.to_thread.run_sync(
                wait_ready, [spawned], lambda text: None, abandon_on_cancel=True
            )
            if failures:
                raise failures[server.name]

    @asynccontextmanager
    async def disturbed(self, servers: Sequence[ScratchServer]) -> AsyncIterator[None]:
        """The block pauses or kills servers, and restores them. If the block fails, the janitor
        restores them. The lock of the cluster directory keeps supervisors and new mounts from
        starting the servers meanwhile."""
        disturbed = self._janitor.duties.disturbed
        async with self._locking:
            while not self._holders and not self._try_lock():  # noqa: ASYNC110
                await trio.sleep(LOCK_POLL_S)
            self._holders += 1
        try:
            disturbed += [server.name for server in servers]
            self._janitor.update()
            yield
            for server in servers:
                disturbed.remove(server.name)
            self._janitor.update()
        finally:
            self._holders -= 1
            if not self._holders:
                self._lock.close()

    def _try_lock(self) -> bool:
        is_locked = self._lock.enter_context(locked_if_free(self.cluster.directory, LOCK_FILE))
        if not is_locked:
            self._lock.close()
        return is_locked


def _create(directory: Path, shape: Shape) -> Cluster:
    cluster, _ = open_or_create(make_directory(directory), shape)
    keep_running(cluster.directory)
    return cluster
