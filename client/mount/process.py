"""Runs one mount as a process: real ports, a client, the driver, and a clean shutdown.

The process shuts down when the kernel unmounts, or on SIGTERM, SIGINT or SIGHUP. It then writes
back all changes and closes the session. On a hard mount that takes as long as the servers are
unreachable. A second SIGTERM or SIGINT limits the wait, and the log reports what is lost.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, nullcontext

import trio

from ...fs.access.keyring import client_network
from ...fs.errors import Code, TideError
from ...fs.limits import MOUNT_CONNECT_TIMEOUT_MS
from ...fs.ports import Ports
from ...fs.ports.clock import RealClock
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.network_real import RealNetwork
from ...fs.ports.real import real_ports
from ...fs.process.process import raise_file_limit, start_flight_recorder, tune_memory
from ..client import Client, Identity, open_client
from ..coda.disconnected.connectivity import Order
from ..fuse.logged_device import AccessSink
from ..modes import Mode
from ..options import MountOptions
from ..servers.counters import Counters
from ..wholefile.cache_dir import LockedDirectory, cache_directory
from .access_log import AccessFile, AccessLog
from .clients import Clients
from .conflict_notifier import ConflictNotifier, log_other_caches
from .loss_record import LossRecord
from .monitor import export_metrics
from .point import check_machine, free_point
from .progress import Progress
from .remembered import compare, note_end
from .request import MountRequest
from .serving import End, Mounting
from .sync_socket import serve_syncs
from .takeover.adoption import Surroundings, adopt
from .takeover.successor import Successor, contact

log = logging.getLogger(__name__)


async def run_mount(request: MountRequest, on_ready: Callable[[], None]) -> None:
    """Mount, call ``on_ready`` once the mount is usable, and serve until it ends.

    A TideError before ``on_ready`` describes a problem with the machine, the mount point or the
    servers. A later one describes what could not be written back at shutdown. A signal before
    ``on_ready`` simply ends the mount.
    """
    if request.takeover is None:
        check_machine()
        request = request._replace(point=await free_point(request.point))
    tune_memory()
    raise_file_limit()
    start_flight_recorder(RealClock())
    failures: list[TideError] = []
    try:
        with trio.CancelScope() as abort, ExitStack() as closing:
            async with trio.open_nursery() as nursery:
                end = End(abort)
                nursery.start_soon(end.listen)
                if request.takeover is None:
                    await _Process(request, nursery, closing).mount(on_ready, end)
                else:
                    successor = await contact(request, request.takeover, closing)
                    process = _Process(successor.request, nursery, closing)
                    await process.take_over(successor, on_ready, end)
                nursery.cancel_scope.cancel()
    except* TideError as group:
        failures += _leaves(group)
    if failures:
        raise failures[0]


class _Process:
    """What the clients of the mount share. ``closing`` gets their cache directories."""

    def __init__(self, request: MountRequest, nursery: trio.Nursery, closing: ExitStack) -> None:
        self._request = request
        self._nursery = nursery
        self._closing = closing
        self._identity = Identity(
            request.addresses, socket.gethostname(), os.getpid(), request.readdress, request.memory
        )
        self._counters = Counters()
        self._losses = LossRecord(request.options.cache_directory, request.point)
        self._cache_locks: dict[str, int] = {}
        ports = real_ports()
        self._access_log: AccessLog | None = None
        self._access: AccessSink | None = None
        if path := request.options.access_log:
            self._access_log = AccessLog(AccessFile(path, request.point), self._counters)
            nursery.start_soon(self._access_log.write_forever)
            self._access = AccessSink(self._access_log.add, ports.clock)
        network = client_network(ports, request.identity)
        self._ports = ports._replace(network=network)
        nursery.start_soon(network.keep_renewed, request.addresses)
        self._notifier = ConflictNotifier(request.point, request.root, request.options.on_conflict)

    def _ports_in(self, directory: str) -> Ports:
        return self._ports._replace(disk=RealDisk(directory))

    async def _open_in(self, mode: Mode) -> Client:
        request = self._request
        options = request.options._replace(mode=mode)
        with ExitStack() as opening:
            directory = opening.enter_context(_directory(options, request.point))
            ports = self._ports_in("/" if directory is None else directory.path)
            client = await open_client(
                ports, self._identity, options, self._nursery, counters=self._counters
            )
            if mode.disconnects and mode is request.options.mode:
                await _compare(client, ports, request)
            self._closing.push(opening.pop_all())
        if directory is not None:
            self._cache_locks[mode.name] = directory.lock
        if client.disconnection is not None:
            self._notifier.watch(
                client.disconnection.local, client.disconnection.reintegration.pauses
            )
        return client

    async def mount(self, on_ready: Callable[[], None], end: End) -> None:
        """Create a new mount, and serve it."""
        request = self._request
        own = await self._open_in(request.options.mode)
        is_hard = request.options.timeout_ms is None
        clients = Clients(own, self._open_in, self._cache_locks, is_hard=is_hard)
        self._start_metrics(clients)
        async with self._mounting(clients, on_ready, end) as mounting:
            # Before mounting: the mount may cover a cache, and this process must not read its own
            # mount.
            await log_other_caches(request.offline_directory if clients.disconnectable else "")
            await mounting.serve()

    async def take_over(self, successor: Successor, on_ready: Callable[[], None], end: End) -> None:
        """Take over an existing mount, and serve it."""
        around = Surroundings(
            *(self._ports_in, self._identity, self._nursery, self._counters),
            *(self._access, self._open_in, self._cache_locks),
        )
        clients, inherited = await adopt(successor, around, end.set_mounted)
        if (offline := clients.disconnectable) and offline.disconnection:
            self._notifier.watch(
                offline.disconnection.local, offline.disconnection.reintegration.pauses
            )

        def ready() -> None:
            self._start_metrics(clients)  # the predecessor has freed the port
            on_ready()

        async with self._mounting(clients, ready, end) as mounting:
            await mounting.serve_inherited(inherited)

    @asynccontextmanager
    async def _mounting(
        self, clients: Clients, on_ready: Callable[[], None], end: End
    ) -> AsyncIterator[Mounting]:
        """Close the clients after the block."""
        progress = Progress(clients, self._losses, self._request.root, self._ports.clock)
        self._nursery.start_soon(
            serve_syncs, clients, lambda: progress.is_ending or end.requested.is_set()
        )
        self._nursery.start_soon(progress.report_forever)

        def ready() -> None:
            self._nursery.start_soon(self._notifier.run)  # the command may read the mount
            on_ready()

        try:
            yield Mounting(
                *(clients, self._request, ready, end, progress),
                *(self._ports, self._access, self._on_replaced),
            )
        finally:
            progress.set_ending()
            await _close(clients, progress)
            await _note_end(self._request, clients)

    def _start_metrics(self, clients: Clients) -> None:
        if (address := self._request.options.metrics) is not None:
            where = self._identity.host, self._request.point
            self._nursery.start_soon(export_metrics, RealNetwork(), str(address), clients, *where)

    def _on_replaced(self) -> None:
        self._losses.discard()
        if self._access_log is not None:
            self._access_log.write_rest()


def _directory(options: MountOptions, point: str) -> AbstractContextManager[LockedDirectory | None]:
    """The directory for cached files, if the mode has one."""
    if options.mode.sessions:
        return cache_directory(
            options.cache_directory, point, works_offline=options.mode.disconnects
        )
    return nullcontext()


async def _compare(client: Client, ports: Ports, request: MountRequest) -> None:
    """Record what is mounted or, if offline, check that the cache matches the mount request."""
    point, addresses, cluster = request.point, request.addresses, client.meta.cluster
    parts = client.disconnection
    if parts is not None:
        parts.local.tree.mount(request.root)  # before the first hoard walk
        is_ordered = parts.local.order is Order.DISCONNECT
        is_held = is_ordered or parts.servers.mount().must_stay_offline()
        if cluster and is_held and parts.local.tree.inode(request.root) is None:
            if is_ordered:
                log.warning("`tidefs disconnect` is cancelled: nothing of this volume is cached")
                parts.order(Order.NONE)
            with trio.move_on_after(MOUNT_CONNECT_TIMEOUT_MS / 1000):
                await parts.servers.changed.wait()
    try:
        await compare(ports.disk, request.options, point, addresses, request.root, cluster)
        if not cluster and parts and parts.local.tree.inode(request.root) is None:
            raise TideError(
                Code.DISCONNECTED,
                f"no server answers at {', '.join(addresses)}, and this machine has nothing that"
                f" could be shown on {point}: the next mount needs a server",
            )
    except TideError:
        await client.close()
        raise


async def _note_end(request: MountRequest, clients: Clients) -> None:
    """Record for the next mount how many changes exist only on this machine."""
    options, point = request.options, request.point
    if options.mode.disconnects:
        disk = RealDisk(request.offline_directory)
        await note_end(disk, options, point, clients.backlog)


async def _close(clients: Clients, progress: Progress) -> None:
    """Write back all changes. Losses are reported in the log and to ``tidefs umount``."""
    reason = ""
    try:
        await clients.close()
    except TideError as error:
        reason = str(error)
        raise
    finally:
        progress.close(reason)


def _leaves(group: BaseExceptionGroup[TideError]) -> Iterator[TideError]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaves(error)
        else:
            yield error
