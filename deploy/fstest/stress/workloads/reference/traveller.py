"""The traveller: a ``coda`` mount that the events of programs act on, in a volume with a quota."""

import signal
from pathlib import Path, PurePath

import trio

from ......client.coda.disconnected.connectivity import Order
from ......fs.errors import TideError
from ......fs.limits import GIB, SESSION_LEASE_MS
from ......fs.messages.mount import SettleConflict
from ......fs.messages.volumes import Settings
from .....admin import volumes
from .....admin.leader.session import in_session
from .....admin.leader.target import Target
from .....terminal.exits import Failure
from ....testbed.clients import Client
from ....testbed.layout import ScratchLayout
from ...model import StressMount
from ..mixed import control
from . import syntax

QUOTA_BYTES = 100 * GIB
"""No program reaches it, but any quota changes how the mount sends its log."""
PAUSES_S: dict[str, float] = {
    syntax.MountEvent.PAUSE: 1.5,
    syntax.MountEvent.SUSPEND: SESSION_LEASE_MS / 1000 + 2,
}
"""Beyond the delay of write-back, and beyond the session lease."""
EVENT_MAX_S = 100


class Traveller:
    """``directory``: the path of the new volume, relative to the root of ``source``. ``number``
    makes the names of the mounts unique within ``scratch``."""

    def __init__(self, source: str, scratch: Path, directory: PurePath, number: int) -> None:
        self._source = source
        self._directory = directory
        self._client = Client(f"traveller-{number}", "coda", source, ScratchLayout(scratch))
        self._observer = Client(f"servers-{number}", "uncached", source, ScratchLayout(scratch))
        self._mount = StressMount(self._client.name, self._client.point, self._client.mode)
        self.on_mount = self._client.name, Path(self._client.point, directory)
        self.on_servers = self._observer.name, Path(self._observer.point, directory)

    def start(self, volume: str) -> None:
        """Create the volume, and mount. Failure, TideError."""
        path = f"/{self._directory}"
        settings = Settings(bytes_max=QUOTA_BYTES)
        in_session(
            Target(self._source), lambda session: volumes.create(session, volume, path, settings)
        )
        for client in self._client, self._observer:
            trio.run(client.start)

    def stop(self) -> None:
        """Unmount."""
        for client in self._client, self._observer:
            trio.run(client.stop)

    def execute(self, event: str) -> str:
        """Execute an event, and return "ok" or the reason for its failure."""
        try:
            if event == syntax.MountEvent.DISCONNECT:
                control.order(self._mount, Order.DISCONNECT)
            else:
                trio.run(self._execute, event)
        except (Failure, TideError, OSError) as error:
            return str(error)
        except trio.TooSlowError:
            return f"not finished after {EVENT_MAX_S} s"
        return "ok"

    async def _execute(self, event: str) -> None:
        client = self._client
        with trio.fail_after(EVENT_MAX_S):
            if event == syntax.MountEvent.RECONNECT:
                await client.reintegrate()
            elif event == syntax.MountEvent.TAKEOVER:
                await client.take_over()
            elif event == syntax.MountEvent.REMOUNT:
                await client.stop()
                await client.start()
            else:
                await client.pause()
                await trio.sleep(PAUSES_S[event])
                client.signal(signal.SIGCONT)

    def take_conflicts(self) -> list[tuple[str, str]]:
        """Remove all conflicts from the mount's list. Returns the directory of the program, if it
        is known, and a description for each."""
        found = []
        for conflict in control.conflicts_of(self._mount):
            control.ask(self._mount, SettleConflict(conflict.number))
            name, _, path = conflict.path.removeprefix(f"/{self._directory}/").partition("/")
            found.append((name, f"{conflict.kind} {path}: {conflict.detail}"))
        return found
