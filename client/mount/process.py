"""Runs one mount as a process: real ports, a client, the driver, and a clean shutdown.

The process shuts down when the kernel unmounts, or on SIGTERM, SIGINT or SIGHUP. It then writes
back all changes and closes the session. On a hard mount that takes as long as the servers are
unreachable. A second signal ends the process immediately, and the log reports what is lost.
"""

import logging
import os
import signal
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import NamedTuple

import trio

from ...fs.access.keyring import client_network
from ...fs.attributes import Attributes
from ...fs.discovery.members import Readdress
from ...fs.discovery.members_file import MembersFile
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.limits import MOUNT_CONNECT_TIMEOUT_MS
from ...fs.ports import Ports
from ...fs.ports.clock import RealClock
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.network_real import RealNetwork
from ...fs.ports.randomness import RealRandomness
from ...fs.process.process import raise_file_limit, tune_memory
from ..client import Client, Identity, open_client
from ..coda.disconnected.connectivity import Order
from ..fuse import helper_process, mountinfo
from ..fuse.attach import detach
from ..fuse.choice import MountedDriver, MountTarget, candidates, open_driver
from ..fuse.logged_device import AccessSink
from ..modes import Mode
from ..notify.service import serve_inotify
from ..options import DriverName, MountOptions
from ..servers.counters import Counters
from ..wholefile.cache_dir import cache_directory, directory_of
from . import sd_notify
from .access_log import AccessFile, AccessLog
from .clients import Clients
from .conflict_notifier import ConflictNotifier, log_other_caches
from .control import Control
from .monitor import export_metrics
from .point import check_machine, free_point
from .progress import Progress
from .remembered import compare, note_end
from .snapshot_search import find_snapshot
from .snapshot_view import SnapshotView
from .status_file import StatusFile
from .watchdog import watchdog

log = logging.getLogger(__name__)

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class MountRequest(NamedTuple):
    """What to mount where. ``name`` appears in the mount table."""

    addresses: Sequence[str]
    point: str
    name: str
    options: MountOptions = MountOptions()
    readdress: Readdress | None = None
    """Returns the current ``addresses``, if they can change."""
    root: int = ROOT
    """The inode at the mount point; for a snapshot, the highest directory that may be used."""
    identity: Path | None = None
    """The directory with the TLS identity for the servers. None: the user's own identity, if
    any."""
    memory: MembersFile | None = None
    """The member addresses that this machine has stored."""
    words: Sequence[str] = ()
    """The text of ``options``, for the status file."""


async def run_mount(request: MountRequest, on_ready: Callable[[], None]) -> None:
    """Mount, call ``on_ready`` once the mount is usable, and serve until it ends.

    A TideError before ``on_ready`` describes a problem with the machine, the mount point or the
    servers. A later one describes what could not be written back at shutdown. A signal before
    ``on_ready`` simply ends the mount.
    """
    check_machine()
    request = request._replace(point=await free_point(request.point))
    tune_memory()
    raise_file_limit()
    failures: list[TideError] = []
    try:
        with trio.CancelScope() as abort:
            async with trio.open_nursery() as nursery:
                end = _End(abort)
                nursery.start_soon(end.listen)
                await _mount_and_serve(request, on_ready, end, nursery)
                nursery.cancel_scope.cancel()
    except* TideError as group:
        failures += _leaves(group)
    if failures:
        raise failures[0]


async def _mount_and_serve(
    request: MountRequest, on_ready: Callable[[], None], end: "_End", nursery: trio.Nursery
) -> None:
    identity = Identity(
        request.addresses, socket.gethostname(), os.getpid(), request.readdress, request.memory
    )
    counters = Counters()
    ports = Ports(RealClock(), RealRandomness(), RealDisk("/"), RealNetwork())
    access: AccessSink | None = None
    if path := request.options.access_log:
        access_log = AccessLog(AccessFile(path, request.point), counters)
        nursery.start_soon(access_log.write_forever)
        access = AccessSink(access_log.add, ports.clock)
    network = client_network(ports, request.identity)
    ports = ports._replace(network=network)
    nursery.start_soon(network.keep_renewed, request.addresses)
    notifier = ConflictNotifier(request.point, request.root, request.options.on_conflict)
    with ExitStack() as directories:

        async def open_in(mode: Mode) -> Client:
            options = request.options._replace(mode=mode)
            with ExitStack() as opening:
                directory = opening.enter_context(_directory(options, request.point))
                own_ports = ports._replace(disk=RealDisk(directory))
                client = await open_client(own_ports, identity, options, nursery, counters=counters)
                if mode.disconnects and mode is request.options.mode:
                    await _compare(client, own_ports, request)
                directories.push(opening.pop_all())
            if client.disconnection is not None:
                notifier.watch(client.disconnection.local)
            return client

        own = await open_in(request.options.mode)
        clients = Clients(own, open_in, is_hard=request.options.timeout_ms is None)
        progress = Progress(clients)
        nursery.start_soon(progress.report_forever)
        if (address := request.options.metrics) is not None:
            nursery.start_soon(
                export_metrics, RealNetwork(), str(address), clients, identity.host, request.point
            )

        def ready() -> None:
            nursery.start_soon(notifier.run)  # the command may read the mount
            on_ready()

        try:
            # Before mounting: the mount may cover a cache, and this process must not read its own
            # mount.
            await log_other_caches(_offline_directory(request) if clients.disconnectable else "")
            await _Mounting(clients, request, ready, end, progress, ports, access).serve()
        finally:
            progress.set_ending()
            await _close(clients, progress)
            await _note_end(request, clients)


def _directory(options: MountOptions, point: str) -> AbstractContextManager[str]:
    """The directory for cached files, if the mode has one."""
    if options.mode.sessions:
        return cache_directory(
            options.cache_directory, point, works_offline=options.mode.disconnects
        )
    return nullcontext("/")


async def _compare(client: Client, ports: Ports, request: MountRequest) -> None:
    """Record what is mounted or, if offline, check that the cache matches the mount request."""
    point, addresses, cluster = request.point, request.addresses, client.meta.cluster
    parts = client.disconnection
    if parts is not None:
        parts.local.tree.mount(request.root)  # before the first hoard walk
        is_ordered = parts.local.order is Order.DISCONNECT
        is_held = is_ordered or parts.servers.must_stay_offline()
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
        disk = RealDisk(_offline_directory(request))
        await note_end(disk, options, point, clients.backlog)


def _offline_directory(request: MountRequest) -> str:
    """The cache directory of a client that can work offline."""
    return directory_of(request.options.cache_directory, request.point, works_offline=True)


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


class _End:
    """Handles signals: the first requests a clean shutdown, the second an immediate exit."""

    def __init__(self, abort: trio.CancelScope) -> None:
        self.requested = trio.Event()
        self.mounted = False
        self._abort = abort

    async def listen(self) -> None:
        with trio.open_signal_receiver(*SIGNALS) as signals:
            async for number in signals:
                log.info("%s", signal.Signals(number).name)
                if self.requested.is_set() or not self.mounted:
                    self._abort.cancel()
                self.requested.set()


class _Mounting:
    """Serves the mount with the first driver that works, until it is unmounted."""

    def __init__(
        self,
        clients: Clients,
        request: MountRequest,
        on_ready: Callable[[], None],
        end: _End,
        progress: Progress,
        ports: Ports,
        access_log: AccessSink | None,
    ) -> None:
        self._clients = clients
        self._request = request
        self._on_ready = on_ready
        self._end = end
        self._progress = progress
        self._ports = ports
        self._access_log = access_log
        self._reasons: list[str] = []
        self._snapshot: Attributes | None = None
        """The root of the snapshot, if the mount shows one."""

    async def serve(self) -> None:
        """Try each driver in turn. Raises NOT_SUPPORTED, with all reasons, if none works."""
        if text := self._request.options.snapshot:
            self._snapshot = await find_snapshot(self._clients.own.meta, self._request.root, text)
        for name in candidates(self._request.options):
            try:
                await self._serve_with(name)
            except TideError as error:
                if error.code is not Code.NOT_SUPPORTED:
                    raise
                self._reasons.append(f"the {name} driver cannot be used: {error.detail}")
            else:
                log.info("%s is unmounted", self._request.point)
                return
        raise TideError(Code.NOT_SUPPORTED, "; ".join(self._reasons))

    def _open_driver(self, name: DriverName) -> MountedDriver:
        point, options, vfs = self._request.point, self._request.options, self._clients.own.vfs
        target = MountTarget(
            point, self._request.name, options, access_log=self._access_log, may_skip_opens=True
        )
        if self._snapshot is not None:
            target = target._replace(root=self._snapshot.inode)
            view = SnapshotView(vfs, self._snapshot, options.snapshot)
            driver, caches = open_driver(name, view, target)
            vfs.kernel = caches if options.mode.leases else None
            return driver
        # A mode that was given as an option overrides those of directories.
        open_mode = None if options.is_mode_asked else self._clients.open_mode
        target = target._replace(root=self._request.root, open_mode=open_mode)
        driver, vfs.kernel = open_driver(name, vfs, target)
        return driver

    async def _serve_with(self, name: DriverName) -> None:
        """Serve the mount with one driver. Raises NOT_SUPPORTED if that driver is unusable here."""
        point, driver = self._request.point, self._open_driver(name)
        mount = mountinfo.mount_at(point)
        if mount is not None:
            self._progress.status_file = StatusFile(mount, name, self._request.words)
        self._end.mounted = True
        unusable: TideError | None = None
        with ExitStack() as ending:
            ending.callback(self._clients.leave_kernel)
            if mount is not None:
                ending.enter_context(watchdog(point, mount.connection))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._unmount_on_request, driver)
                if (status_file := self._progress.status_file) is not None:
                    directory = _offline_directory(self._request)
                    control = Control(self._clients, self._request.root, directory)
                    await nursery.start(control.serve, self._ports, status_file.socket)
                nursery.start_soon(self._announce, name, mount)
                if mount is not None:
                    how = mount, self._request.options, self._ports.randomness
                    nursery.start_soon(serve_inotify, self._clients.own, driver, *how)
                try:
                    await driver.serve_forever()
                except TideError as error:
                    unusable = error
                nursery.cancel_scope.cancel()
        if unusable is not None:
            if mount is not None and mount == mountinfo.mount_at(point):
                detach(point, lazy=True)
            raise unusable

    async def _unmount_on_request(self, driver: MountedDriver) -> None:
        point = self._request.point
        await self._end.requested.wait()
        if self._progress.status_file is not None:
            self._progress.status_file.set_ending()
        try:
            # Data that was written through a mapping may still be in the kernel.
            await trio.to_thread.run_sync(helper_process.sync, point, abandon_on_cancel=True)
            await trio.to_thread.run_sync(_detach, point, False, abandon_on_cancel=True)
            return  # the driver sees that it is unmounted
        except TideError as error:
            log.warning("%s: unmounting anyway", error.detail)
        except OSError as error:
            log.warning("%s: %s", point, error)
        try:
            await trio.to_thread.run_sync(_detach, point, True, abandon_on_cancel=True)
        except TideError as error:
            log.warning("%s", error)
            driver.unmount()
        else:
            driver.unmount(detached=True)

    async def _announce(self, name: DriverName, mount: mountinfo.Mount | None) -> None:
        """Announce that the mount is ready, once stat(2) of its root succeeds."""
        point, options = self._request.point, self._request.options
        await trio.to_thread.run_sync(helper_process.look, point, abandon_on_cancel=True)
        if mount is not None:
            set_read_ahead(mount.device, options.read_ahead_bytes)  # overrides the kernel's value
        why = "; ".join(self._reasons) or ("as asked for" if options.driver else "the default")
        log.info("mounted on %s by the %s driver: %s", point, name, why)
        sd_notify.notify("READY=1", f"STATUS=mounted on {point}")
        self._on_ready()


def _detach(point: str, lazy: bool) -> None:
    detach(point, lazy=lazy)


def set_read_ahead(device: str, size_bytes: int) -> None:
    """Set the kernel's read-ahead on a mount, which only root can do. Its default is 128 KiB."""
    path = Path(f"/sys/class/bdi/{device}/read_ahead_kb")
    try:
        path.write_text(f"{size_bytes // 1024}\n")
    except OSError as error:
        log.debug("%s: %s", path, error.strerror)


def _leaves(group: BaseExceptionGroup[TideError]) -> Iterator[TideError]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaves(error)
        else:
            yield error
