"""Starts the client process of a mount, and reconnects a ``coda`` mount."""

import math
import os
import signal

import trio

from ....client.coda.disconnected.connectivity import Order, State
from ....fs.messages.mount import OrderConnection
from ...admin.mounts.client import MountClient, with_mount
from ...admin.offline.reintegration import POLL_S, send_all
from ...exits import Exit
from ...local_cluster.client_start import mount_failure, start_client
from ..stress.model import Mount
from .layout import Layout
from .process import STOP_POLL_S, Process
from .recordings import RINGS


class Client(Process):
    """The client of one mount of ``source``. Its cache survives a restart."""

    def __init__(self, name: str, mode: str, source: str, layout: Layout, *options: str) -> None:
        super().__init__(name, layout.clients / name)
        self.mount = Mount(name, str(layout.point(name)), mode)
        self.disturbed_s = -math.inf
        """When the last fault of this client ended."""
        self._source = source
        self._options = options
        self.directory.mkdir(mode=0o700, parents=True)
        (self.directory / RINGS).mkdir()
        layout.point(name).mkdir()

    async def start(self) -> None:
        """Mount, in place of the mount of a killed client. Failure with the client's reason."""
        arguments = [self._source, self.mount.point, "--mode", self.mount.mode, *self._options]
        child, ready = start_client([*arguments, f"-ocache_dir={self.directory}/cache"], self.log)
        try:
            await trio.lowlevel.wait_readable(ready)
            is_mounted = bool(os.read(ready, 1))
        finally:
            os.close(ready)
        if not is_mounted:
            code = await trio.to_thread.run_sync(child.wait, abandon_on_cancel=True)
            raise mount_failure(self._source, code, self.log)
        self.follow(child.pid, child)

    async def stop(self) -> None:
        """Unmount, and wait until the client has exited."""
        self.crash()
        self.signal(signal.SIGTERM)
        while self.is_running:  # noqa: ASYNC110
            await trio.sleep(STOP_POLL_S)
        self.close()

    async def take_over(self) -> None:
        """Replace the client process. A takeover that is refused for now is repeated."""
        while True:
            child, ready = start_client([self._source, self.mount.point, "--takeover"], self.log)
            try:
                await trio.lowlevel.wait_readable(ready)
                outcome = os.read(ready, 1)
            finally:
                os.close(ready)
            if outcome == bytes([Exit.OK]):
                self.follow(child.pid, child)
                return
            code = await trio.to_thread.run_sync(child.wait, abandon_on_cancel=True)
            if code not in (Exit.BUSY, Exit.UNREACHABLE) or not self.is_running:
                raise mount_failure(self._source, code, self.log)

    async def reintegrate(self) -> None:
        """Connect a ``coda`` mount, and wait until its offline log is empty. Failure, TideError."""
        await trio.to_thread.run_sync(
            with_mount, self.mount.point, reconnect_fully, abandon_on_cancel=True
        )


async def reconnect_fully(mount: MountClient) -> None:
    """Wait until the mount has sent its offline log and is connected. After lost replies it stays
    weakly connected for a while, and its listings can then be stale (docs/reference/offline.md)."""
    await mount.call(OrderConnection(Order.NONE.value))
    while (await send_all(mount, report=lambda text: None)).state != State.CONNECTED.value:  # noqa: ASYNC110
        await trio.sleep(POLL_S)
