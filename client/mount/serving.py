"""Serves a mount with a driver, and with the services around it, until it is unmounted."""

from __future__ import annotations

import logging
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import trio

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.limits import FORCED_UNMOUNT_MS
from ...fs.ports import Ports
from ...fs.snapshot_inodes import split
from ..fuse import helper_process, mountinfo
from ..fuse.attach import detach
from ..fuse.callers import pid_namespace
from ..fuse.choice import MountedDriver, MountTarget, candidates, open_driver
from ..fuse.kernel_driver import KernelDriver
from ..fuse.logged_device import AccessSink
from ..notify.service import Inotify
from ..options import DriverName, MountOptions
from ..takeover_record import InotifyRecord
from ..vfs.interface import FileSystem, KernelCaches
from ..vfs.snapshot_xattrs import omission
from . import sd_notify
from .clients import Clients
from .control import Control
from .progress import Progress
from .request import MountRequest
from .snapshot_search import find_snapshot
from .snapshot_view import SnapshotView
from .status_file import StatusFile
from .takeover.predecessor import Predecessor, Served, listening
from .watchdog import watchdog

log = logging.getLogger(__name__)

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_OTHER_NAMESPACE = "the client is outside the pid namespace in which the mount was made"


class End:
    """Handles signals: the first requests a clean shutdown, and a repetition limits its duration.

    One request may arrive as several signals: systemd follows SIGTERM with SIGHUP at the end of a
    login, and timeout(1) signals both its child and the process group. So SIGHUP never counts as a
    repetition, and servers that answer still get the data after one.
    """

    def __init__(self, abort: trio.CancelScope) -> None:
        self.requested = trio.Event()
        self.mounted = False
        self._abort = abort

    def set_mounted(self) -> None:
        """From now on, the first signal unmounts."""
        self.mounted = True

    async def listen(self) -> None:
        orders = 0
        with trio.open_signal_receiver(*SIGNALS) as signals:
            async for number in signals:
                log.info("%s", signal.Signals(number).name)
                if not self.mounted:
                    self._abort.cancel()
                elif number != signal.SIGHUP and (orders := orders + 1) == 2:
                    left_s = FORCED_UNMOUNT_MS / 1000
                    log.warning("writes that are not sent within %g s will be lost", left_s)
                    self._abort.deadline = trio.current_time() + left_s
                self.requested.set()


class Inherited(NamedTuple):
    """A mount that this process has taken over, and whose driver does not serve yet."""

    driver: KernelDriver
    mount: mountinfo.Mount
    snapshot: Attributes | None
    pid_namespace: int
    inotify: InotifyRecord
    announce: Callable[[str], Awaitable[None]]
    """Reports the takeover, with a warning or an empty text."""


def target_of(
    request: MountRequest,
    clients: Clients,
    snapshot: Attributes | None,
    access_log: AccessSink | None,
) -> tuple[FileSystem, MountTarget]:
    """What a driver serves, and where. ``snapshot`` is its root, if the mount shows one."""
    options, vfs = request.options, clients.own.vfs
    target = MountTarget(
        request.point,
        mountinfo.Verbatim(request.source) or request.name,
        options,
        access_log=access_log,
        may_skip_opens=True,
    )
    if snapshot is not None:
        return SnapshotView(vfs, snapshot, options.snapshot), target._replace(root=snapshot.inode)
    # A mode that was given as an option overrides those of directories.
    open_mode = None if options.is_mode_asked else clients.open_mode
    return vfs, target._replace(root=request.root, open_mode=open_mode)


def use_caches(clients: Clients, options: MountOptions, caches: KernelCaches) -> None:
    """Give the mount's own vfs the kernel's caches. Those of a snapshot end only with a lease."""
    clients.own.vfs.kernel = caches if options.mode.leases or not options.snapshot else None


class Mounting:
    """Serves the mount with the first driver that works, until it is unmounted."""

    def __init__(
        self,
        clients: Clients,
        request: MountRequest,
        on_ready: Callable[[], None],
        end: End,
        progress: Progress,
        ports: Ports,
        access_log: AccessSink | None,
        on_replaced: Callable[[], None],
    ) -> None:
        """``on_replaced`` is called after a takeover by another process, just before the exit."""
        self._on_replaced = on_replaced
        self._inherited: Inherited | None = None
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
        meta, options = self._clients.own.meta, self._request.options
        if options.snapshot:
            self._snapshot = await find_snapshot(
                meta, self._request.root, options.snapshot, from_top=bool(options.volume)
            )
            if warning := await omission(meta, split(self._snapshot.inode)[1]):
                log.warning("%s", warning.decode())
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

    async def serve_inherited(self, inherited: Inherited) -> None:
        """Continue to serve a mount that was taken over."""
        self._inherited, self._snapshot = inherited, inherited.snapshot
        await self._serve_driver(DriverName.KERNEL, inherited.driver, inherited.mount)
        log.info("%s is unmounted", self._request.point)

    async def _serve_with(self, name: DriverName) -> None:
        """Serve the mount with one driver. Raises NOT_SUPPORTED if that driver is unusable here."""
        request, clients = self._request, self._clients
        driver, caches = open_driver(
            name, *target_of(request, clients, self._snapshot, self._access_log)
        )
        use_caches(clients, request.options, caches)
        await self._serve_driver(name, driver, mountinfo.mount_at(request.point))

    async def _serve_driver(
        self, name: DriverName, driver: MountedDriver, mount: mountinfo.Mount | None
    ) -> None:
        point = self._request.point
        self._end.set_mounted()
        unusable: TideError | None = None
        with ExitStack() as ending:
            ending.callback(self._clients.leave_kernel)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._unmount_on_request, driver)
                if mount is None:
                    nursery.start_soon(self._announce, name, driver, mount, "")
                else:
                    await self._start_services(name, driver, mount, nursery, ending)
                try:
                    await driver.serve_forever()
                except TideError as error:
                    unusable = error
                nursery.cancel_scope.cancel()
        if unusable is not None:
            if mount is not None and mount == mountinfo.mount_at(point):
                detach(point, lazy=True)
            raise unusable

    async def _start_services(
        self,
        name: DriverName,
        driver: MountedDriver,
        mount: mountinfo.Mount,
        nursery: trio.Nursery,
        ending: ExitStack,
    ) -> None:
        """Start what needs the entry of the mount table."""
        request, clients, inherited = self._request, self._clients, self._inherited
        status_file = StatusFile(mount, name, request.words)
        self._progress.status_file = status_file
        listener = None
        if isinstance(driver, KernelDriver):
            listener = ending.enter_context(listening(status_file.takeover_socket))
        watching = ending.enter_context(ExitStack())
        watching.enter_context(watchdog(request.point, mount.connection))
        control = Control(clients, request.root, request.offline_directory)
        await nursery.start(control.serve, self._ports, status_file.socket)
        inotify = Inotify(clients.own, driver, mount, request.options, self._ports.randomness)
        namespace, warning = pid_namespace(), ""
        if inherited is not None:
            inotify.position = inherited.inotify
            if inherited.pid_namespace != namespace:  # the gate could not recognise the replayer
                namespace, inotify.obstacle = inherited.pid_namespace, _OTHER_NAMESPACE
                if request.options.inotify is not None and self._snapshot is None:
                    warning = (
                        f"changes of other machines raise no inotify events: {inotify.obstacle}"
                    )
        nursery.start_soon(inotify.serve)

        @contextmanager
        def unwatched() -> Iterator[None]:
            watching.close()
            try:
                yield
            finally:
                watching.enter_context(watchdog(request.point, mount.connection))

        def on_replaced() -> None:
            status_file.set_replaced()
            self._on_replaced()

        async def announce_and_accept() -> None:
            await self._announce(name, driver, mount, warning)
            if listener is not None and isinstance(driver, KernelDriver):
                served = Served(
                    *(request, self._snapshot, namespace, clients, driver, inotify),
                    *(self._ports.clock, self._end.requested.is_set, unwatched, on_replaced),
                )
                await Predecessor(served).serve(listener)

        nursery.start_soon(announce_and_accept)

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

    async def _announce(
        self, name: DriverName, driver: MountedDriver, mount: mountinfo.Mount | None, warning: str
    ) -> None:
        """Announce that the mount is ready, once stat(2) of its root succeeds."""
        point, options = self._request.point, self._request.options
        if self._inherited is None:
            await trio.to_thread.run_sync(helper_process.look, point, abandon_on_cancel=True)
            why = "; ".join(self._reasons) or ("as asked for" if options.driver else "the default")
            log.info("mounted on %s by the %s driver: %s", point, name, why)
        else:
            await self._inherited.announce(warning)
        if mount is not None:
            set_read_ahead(mount.device, options.read_ahead_bytes)  # overrides the kernel's value
        limits = driver.limits if isinstance(driver, KernelDriver) and not options.read_only else ""
        loss = self._progress.losses.take_earlier()
        for line in filter(None, (limits, loss)):
            log.warning("%s", line)
        if self._progress.status_file is not None:
            self._progress.status_file.set_warnings(limits, loss)
        sd_notify.notify_ready(f"mounted on {point}")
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
