"""The servers of a cluster directory: starts them, and finds the leader."""

from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import trio

from ...local_cluster.cluster import Cluster, make_directory, open_or_create
from ...local_cluster.cluster_directory import LOCK_FILE, locked_if_free
from ...local_cluster.cluster_file import Member, Shape
from ...local_cluster.mount_refs import keep_running
from ...local_cluster.processes import wait_ready
from .process import Process

TEMPORARY = Shape(metaservers=3, chunkservers=3, replicas=3, tcp=False)
LOCK_POLL_S = 0.05


def create_temporary(directory: Path) -> Cluster:
    """Create a cluster without starting it. Blocks."""
    cluster, _ = open_or_create(make_directory(directory), TEMPORARY)
    keep_running(cluster.directory)
    return cluster


class Server(Process):
    """One member of a cluster directory."""

    def __init__(self, member: Member, directory: Path) -> None:
        super().__init__(member.name, directory)
        self.member = member


class Servers:
    """The members of ``cluster``."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.all = [Server(one, cluster.member_directory(one)) for one in cluster.file.members]
        self._lock = ExitStack()
        self._holders = 0
        self._locking = trio.Lock()
        running = cluster.running()
        for server in self.all:
            if server.name in running:
                server.follow(running[server.name])

    def of(self, role: str) -> list[Server]:
        """The servers with a role."""
        return [server for server in self.all if server.member.role == role]

    async def start(self, servers: Sequence[Server]) -> None:
        """Start servers, and wait until they listen. Failure if one of them does not."""
        members = [server.member for server in servers]
        starting = await trio.to_thread.run_sync(self.cluster.launch, members)
        failures = await trio.to_thread.run_sync(
            wait_ready, starting, lambda text: None, abandon_on_cancel=True
        )
        for server, spawned in zip(servers, starting, strict=True):
            if server.name not in failures:
                server.follow(spawned.process.pid, spawned.process)
        for failure in failures.values():
            raise failure

    @asynccontextmanager
    async def locked(self) -> AsyncIterator[None]:
        """Hold the lock of the cluster directory, so that neither a supervisor nor a new mount
        starts a server. Several tasks can hold it together."""
        async with self._locking:
            while not self._holders and not self._try_lock():  # noqa: ASYNC110
                await trio.sleep(LOCK_POLL_S)
            self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                self._lock.close()

    def _try_lock(self) -> bool:
        is_locked = self._lock.enter_context(locked_if_free(self.cluster.directory, LOCK_FILE))
        if not is_locked:
            self._lock.close()
        return is_locked
