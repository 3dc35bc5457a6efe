"""Starts the client process of a mount, and reconnects a ``coda`` mount."""

import math
import os
import signal
from collections.abc import Iterable
from pathlib import Path

import trio

from ....client.coda.disconnected.connectivity import Order
from ....client.coda.disconnected.phases import State
from ....client.salvage.record import RecordedChange, record_of
from ....client.wholefile.cache_dir import directory_of
from ....fs.limits import DISK_CACHE_MIN_BYTES
from ....fs.messages.mount import OrderConnection
from ...admin.mounts.client import MountClient, with_mount
from ...admin.offline.reintegration import POLL_S, send_all
from ...local_cluster.processes import exit_code_of, last_log_line, spawn
from ...terminal.exits import Exit, Failure
from .layout import ScratchLayout
from .process import STOP_POLL_S, Process
from .recordings import RINGS
from .together import together

STARTS_PER_CPU = 3
"""The number of clients that start concurrently. With more, a connection attempt could time out on
a slow machine."""


class Client(Process):
    """The client of one mount of ``source``. Its cache survives a restart, and is in ``directory``
    unless the client ``uses_cache_home``. All clients with ``disk_cache`` share one, which is small
    enough for evictions. ``trace``: the file in which the client records its calls.
    ``options``: further mount options."""

    def __init__(
        self,
        name: str,
        mode: str,
        source: str,
        layout: ScratchLayout,
        *,
        uses_cache_home: bool = False,
        disk_cache: bool = False,
        trace: Path | None = None,
        options: Iterable[str] = (),
    ) -> None:
        super().__init__(name, layout.clients / name)
        self.point = str(layout.point(name))
        self.mode = mode
        self.disturbed_s = -math.inf
        """When the last fault of this client ended."""
        self._source = source
        self._cache = None if uses_cache_home else f"{self.directory}/cache"
        self._options = [f"-ocache_dir={self._cache}"] if self._cache else []
        self._options += [f"-o{option}" for option in options]
        if disk_cache:
            self._options += [
                f'-odisk_cache="{layout.disk_cache}",disk_cache_size={DISK_CACHE_MIN_BYTES}'
            ]
        if trace is not None:  # the replayer of events needs the vfs itself, not its recorder
            self._options += [f"--trace-path={trace}", "-oinotify=off"]
        self.directory.mkdir(mode=0o700, parents=True)
        (self.directory / RINGS).mkdir()
        layout.point(name).mkdir()

    def record(self) -> list[RecordedChange]:
        """The changes that `tidefs salvage` would list."""
        return record_of(directory_of(self._cache, self.point))

    async def start(self) -> None:
        """Mount, in place of the mount of a killed client. Failure with the client's reason."""
        if (code := await self._spawn(b"mounted", "--mode", self.mode, *self._options)) is not None:
            raise self._failure(code)

    async def _spawn(self, success: bytes, *options: str) -> int | None:
        """Wait until a new process reports ``success``. Returns its exit code if it does not."""
        ready, writer = os.pipe()
        words = ["mount", self._source, self.point, *options, "--foreground", "--ready-descriptor"]
        try:
            with os.fdopen(writer, "wb"):
                child = spawn([*words, str(writer)], self.directory, self.log, keep=[writer])
            await trio.lowlevel.wait_readable(ready)
            outcome = os.read(ready, len(success))
        finally:
            os.close(ready)
        if outcome != success:
            return await trio.to_thread.run_sync(child.wait, abandon_on_cancel=True)
        self.follow(child.pid, child)
        return None

    def _failure(self, code: int) -> Failure:
        reason = last_log_line(self.log, 0)
        return Failure(exit_code_of(code), f"{self._source} cannot be mounted: {reason}")

    async def stop(self) -> None:
        """Unmount, and wait until the client has exited."""
        self.crash()
        self.signal(signal.SIGTERM)
        while self.is_running:  # noqa: ASYNC110
            await trio.sleep(STOP_POLL_S)
        self.close()

    async def take_over(self) -> None:
        """Replace the client process. A takeover that is refused for now is repeated."""
        while (code := await self._spawn(bytes([Exit.OK]), "--takeover")) is not None:
            if code not in (Exit.BUSY, Exit.UNREACHABLE) or not self.is_running:
                raise self._failure(code)

    async def reintegrate(self) -> None:
        """Connect a ``coda`` mount, and wait until its offline log is empty. Failure, TideError."""
        await trio.to_thread.run_sync(
            with_mount, self.point, reconnect_fully, abandon_on_cancel=True
        )


async def mount_all(clients: Iterable[Client]) -> None:
    """Start the clients. Failure."""
    await together(
        (client.start for client in clients), STARTS_PER_CPU * len(os.sched_getaffinity(0))
    )


async def unmount_all(clients: Iterable[Client], timeout_s: float) -> None:
    """End the clients as a user would. The janitor ends those that take longer."""
    with trio.move_on_after(timeout_s):
        await together(client.stop for client in clients)


def unwritable_root(reason: str) -> Failure:
    """The Failure for a test that cannot create its directory."""
    return Failure(
        Exit.MISSING_PREREQUISITE,
        f"cannot create a directory in the root of the file system ({reason}): run the command as a"
        " user who may write there; if the access of this machine is limited with --user, as that"
        " user",
    )


async def reconnect_fully(mount: MountClient) -> None:
    """Wait until the mount has sent its offline log and is connected. After lost replies it stays
    weakly connected for a while, and its listings can then be stale (docs/spec/offline.md)."""
    await mount.call(OrderConnection(Order.NONE.value))
    while (await send_all(mount, report=lambda text: None)).state != State.CONNECTED.value:  # noqa: ASYNC110
        await trio.sleep(POLL_S)
