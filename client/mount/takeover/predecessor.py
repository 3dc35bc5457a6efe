"""Lets a successor take over the mount that this process serves.

Nothing here discards state, so the mount can resume at any step. From the export of the record
until the token is taken, the event loop is blocked: no task can make the record stale. If the
successor has the token, this process exits without running another task.
"""

import logging
import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from itertools import chain
from pathlib import Path
from typing import NamedTuple, NoReturn

import trio

from ....fs import linux
from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.limits import (
    MOUNT_CONNECT_TIMEOUT_MS,
    TAKEOVER_COMMIT_MS,
    TAKEOVER_DRAIN_MS,
    TAKEOVER_PREPARE_MS,
)
from ....fs.ports.clock import Clock
from ...client import Client
from ...fuse import takeover as driver_takeover
from ...fuse.blocked_requests import BlockedRequests
from ...fuse.callers import processes_directory
from ...fuse.kernel_driver import KernelDriver
from ...fuse.served_mode import ServedMode
from ...notify.service import Inotify
from ...takeover_record import MountRecord
from ...wholefile.cache_dir import parent_directory
from .. import sd_notify
from ..clients import Clients
from ..request import MountRequest
from . import clients as clients_takeover
from .channel import (
    DEVICE,
    PROCESS,
    PROCESSES,
    TOKEN,
    ClosedError,
    Offer,
    Paused,
    Proceed,
    Refusal,
    TakeoverChannel,
    new_token,
    take_token,
)
from .options import export_options
from .unsent import is_cut_off

log = logging.getLogger(__name__)

CHECKS_TIMEOUT_S = 3 * MOUNT_CONNECT_TIMEOUT_MS / 1000
"""How long a successor may take for its checks."""
SLOW_CALL_S = 2
"""No pause begins while a call has been in progress for this long."""
RETRY_S = 0.05


class Served(NamedTuple):
    """The mount that this process serves."""

    request: MountRequest
    snapshot: Attributes | None
    pid_namespace: int
    """The pid namespace of the process that mounted."""
    clients: Clients
    driver: KernelDriver
    inotify: Inotify
    clock: Clock
    is_ending: Callable[[], bool]
    unwatched: Callable[[], AbstractContextManager[None]]
    """A context in which the death of this process ends neither the connection nor sessions."""
    on_replaced: Callable[[], None]
    """Called just before the exit."""


@contextmanager
def listening(path: Path) -> Iterator[socket.socket | None]:
    """The socket for successors. If it cannot be created, the mount works without it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        try:
            path.unlink(missing_ok=True)
            listener.bind(str(path))
            path.chmod(0o600)
            listener.listen()
            created = path.stat()
        except OSError as error:
            log.warning("this mount cannot be taken over: %s: %s", path, error)
            yield None
            return
        listener.setblocking(False)
        try:
            yield listener
        finally:
            with suppress(OSError):
                if os.path.samestat(created, path.stat()):  # else it belongs to another mount
                    path.unlink()


class Predecessor:
    """Answers successors. One at a time may proceed."""

    def __init__(self, served: Served) -> None:
        self._served = served
        self._clients = served.clients
        self._is_busy = False

    @property
    def _blocked(self) -> BlockedRequests:
        return BlockedRequests(self._served.driver.dispatcher, self._cut_off_modes)

    def _mode_of(self, client: Client) -> ServedMode:
        return self._served.driver.modes.by_name[self._clients.name_of(client)]

    def _cut_off_modes(self) -> dict[int, float]:
        modes = self._served.driver.modes.by_name  # it lacks a client that is being opened
        return {
            self._mode_of(client).number: client.meta.silent_since_s or 0.0
            for client in self._clients.all
            if is_cut_off(client) and self._clients.name_of(client) in modes
        }

    async def serve(self, listener: socket.socket) -> None:
        """Accept successors until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    nursery.start_soon(self._answer, TakeoverChannel(listener.accept()[0]))
                except OSError as error:
                    log.warning("a takeover cannot be accepted: %s", error)
                    await trio.sleep(1)

    async def _answer(self, channel: TakeoverChannel) -> None:
        with channel:
            try:
                await self._converse(channel)
            except ClosedError:
                log.info("a successor has withdrawn")
            except Exception as error:  # even a bug must not end the mount
                refusal = _refusal_for(error)
                log.warning("a takeover is refused: %s", refusal.detail)
                with suppress(ClosedError):
                    channel.send(refusal, {}, trio.current_time())

    async def _converse(self, channel: TakeoverChannel) -> None:
        if channel.peer.uid not in (0, os.geteuid()):
            raise TideError(
                Code.NOT_PERMITTED, f"user {channel.peer.uid} may not take over this mount"
            )
        self._offer(channel)
        with trio.move_on_after(CHECKS_TIMEOUT_S) as checking:
            proceed, descriptors = await channel.receive(Proceed)
        if checking.cancelled_caught:
            raise TideError(Code.BUSY, "the new process took too long for its checks: try again")
        for descriptor in descriptors.values():
            os.close(descriptor)
        if self._is_busy:
            raise TideError(Code.BUSY, "another takeover is in progress: try again when it is over")
        self._is_busy = True
        try:
            async with self._prepared():
                self._check_wanted(channel)
                await self._pause_and_pass(channel, proceed)
        finally:
            self._is_busy = False

    def _offer(self, channel: TakeoverChannel) -> None:
        request = self._served.request
        own = self._clients.own
        locks = {mode: os.fstat(lock) for mode, lock in self._clients.cache_locks.items()}
        offer = Offer(
            os.getpid(),
            request.point,
            request.name,
            list(request.addresses),
            own.cluster,
            request.root,
            self._served.snapshot,
            export_options(request.options),
            request.words,
            parent_directory(request.options.cache_directory),
            {mode: (found.st_dev, found.st_ino) for mode, found in locks.items()},
            [client.meta.session for client in self._clients.home if client.meta.is_linked],
            not own.vfs.core.meta.is_linked,
            not self._served.driver.own_mode.opens_directories,
            self._served.pid_namespace,
            os.environ.get(sd_notify.SOCKET, ""),
            request.access,
            clients_takeover.export_members(self._clients),
        )
        with ExitStack() as closing:
            process = linux.pidfd_open(os.getpid())
            closing.callback(os.close, process)
            processes = os.open(processes_directory(), os.O_PATH | os.O_DIRECTORY)
            closing.callback(os.close, processes)
            channel.send(offer, {PROCESS: process, PROCESSES: processes}, trio.current_time())

    def _check_wanted(self, channel: TakeoverChannel) -> None:
        if self._served.is_ending():
            raise TideError(Code.BUSY, "the mount is being unmounted: mount it again afterwards")
        if channel.is_closed_by(trio.current_time()):
            raise ClosedError

    # --- while the mount still serves

    @asynccontextmanager
    async def _prepared(self) -> AsyncIterator[None]:
        """Suspend the background work that cannot be passed on, and do most of the write-back."""
        offline = self._clients.disconnectable
        parts = None if offline is None else offline.disconnection
        sender = None if parts is None else parts.reintegration
        if sender is not None:
            sender.is_suspended = True
        try:
            with trio.move_on_after(TAKEOVER_PREPARE_MS / 1000) as preparing:
                await self._drain()
                while self._lasting_obstacle():  # noqa: ASYNC110
                    await trio.sleep(RETRY_S)
            if preparing.cancelled_caught:
                raise self._not_idle(self._lasting_obstacle(), TAKEOVER_PREPARE_MS)
            async with self._served.inotify.suspended():
                yield
        finally:
            if sender is not None:
                sender.is_suspended = False

    def _lasting_obstacle(self) -> str:
        if driver_takeover.longest_wait_s(self._blocked) > SLOW_CALL_S:
            return "a slow call of an application is in progress"
        return next(filter(None, map(clients_takeover.lasting_obstacle, self._clients.home)), "")

    async def _drain(self) -> None:
        for client in self._clients.all:
            try:
                await clients_takeover.drain(client)
            except TideError as error:
                raise TideError(
                    Code.BUSY,
                    f"written data cannot be stored on the servers ({error}): remove the cause,"
                    " or close the files, and try again",
                ) from None

    def _not_idle(self, obstacle: str, limit_ms: int) -> TideError:
        obstacle = obstacle or "written data has not reached the servers"
        waits_for = self._clients.write_back_state.waits_for
        return TideError(
            Code.BUSY,
            f"after {limit_ms // 1000} s, {obstacle}"
            + (f" (waiting for {waits_for})" if waits_for else "")
            + ": check the servers with `tidefs status`, and try again",
        )

    # --- the pause

    async def _pause_and_pass(self, channel: TakeoverChannel, proceed: Proceed) -> NoReturn:
        """Exit if the successor commits. Otherwise resume, and raise the reason."""
        driver = self._served.driver
        paused_ns = self._served.clock.wall_ns()
        pause = driver_takeover.DriverPause(driver, self._lock_waits, self._blocked)
        failure: Exception | None = None
        try:
            await driver.loop.pause()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pause.unblock_notifications)
                try:
                    await self._wait_idle(pause)
                    self._check_wanted(channel)
                    self._pass(channel, proceed, paused_ns)
                except Exception as error:  # raised without a group around it
                    failure = error
                nursery.cancel_scope.cancel()
        finally:
            driver.loop.resume()
        paused_ms = (self._served.clock.wall_ns() - paused_ns) // 10**6
        log.warning("the mount resumes after a pause of %d ms: it was not taken over", paused_ms)
        raise failure or TideError(
            Code.BUSY, "the new process did not accept the mount in time: try again"
        )

    def _lock_waits(self) -> int:
        clients = (client for client in self._clients.all if not is_cut_off(client))
        return sum(client.vfs.core.locks.manager.queued_count for client in clients)

    def _obstacle(self, pause: driver_takeover.DriverPause) -> str:
        if any(store.is_saving for store in self._clients.salvage.values()):
            return "lost changes are being saved on the local disk"
        of_clients = chain(
            map(clients_takeover.lasting_obstacle, self._clients.home),
            map(clients_takeover.obstacle, self._clients.all),
        )
        return pause.obstacle() or next(filter(None, of_clients), "")

    async def _wait_idle(self, pause: driver_takeover.DriverPause) -> None:
        """Return without obstacles. No other task runs between the last check and the return."""
        with trio.move_on_after(TAKEOVER_DRAIN_MS / 1000):
            while True:
                await pause.wait_answered()
                await self._drain()
                if not self._obstacle(pause):
                    return
                await trio.sleep(driver_takeover.POLL_S)
        if obstacle := self._obstacle(pause):
            raise self._not_idle(obstacle, TAKEOVER_DRAIN_MS)

    def _pass(self, channel: TakeoverChannel, proceed: Proceed, paused_ns: int) -> None:
        """Send the record. Returns only if this process has the token."""
        token = new_token()
        with ExitStack() as stack:
            stack.callback(os.close, token)
            deadline_s = trio.current_time() + self._commit_timeout_s()
            paused = Paused(self._export(paused_ns))
            descriptors = {DEVICE: self._served.driver.descriptor, TOKEN: token}
            stack.enter_context(self._served.unwatched())
            try:
                channel.send(paused, descriptors | self._clients.cache_locks, deadline_s)
                channel.is_closed_by(deadline_s)
            except ClosedError as error:
                log.info("the successor does not read the record: %s", error)
            finally:
                if not take_token(token):
                    self._exit(channel, proceed)

    def _commit_timeout_s(self) -> float:
        """The sessions must outlast the time in which no process renews them."""
        now_ns = self._served.clock.monotonic_ns()
        linked = (client.meta for client in self._clients.all if client.meta.is_linked)
        halves_s = ((meta.lease_until_ns - now_ns) / 2e9 for meta in linked)
        return min([TAKEOVER_COMMIT_MS / 1000, *halves_s])

    def _export(self, paused_ns: int) -> MountRecord:
        modes = ((client, self._mode_of(client)) for client in self._clients.all)
        released = self._blocked.released_handles
        return MountRecord(
            [
                clients_takeover.export(client, mode, released(mode.number))
                for client, mode in modes
            ],
            driver_takeover.export(self._served.driver, self._blocked),
            self._served.inotify.position,
            list(self._clients.own.meta.counters.sessions),
            paused_ns,
            clients_takeover.export_members(self._clients),
        )

    def _exit(self, channel: TakeoverChannel, proceed: Proceed) -> NoReturn:
        """Exit at once: a clean shutdown would close the sessions and unmount."""
        try:
            if proceed.is_detached and channel.peer.pid:
                sd_notify.notify(f"MAINPID={channel.peer.pid}")
            log.info("another process has taken over %s", self._served.request.point)
            self._served.on_replaced()
        finally:
            os._exit(0)


def _refusal_for(error: Exception) -> Refusal:
    if isinstance(error, TideError):
        return Refusal(error.code, error.detail)
    log.error("a takeover has failed", exc_info=error)
    return Refusal(Code.DEVICE_ERROR, f"the running client has failed ({error!r}): see its log")
