"""A machine of an experiment: its system calls, and the faults of its client."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeAlias

import trio

from ....client.coda.disconnected.connectivity import Order
from ....fs.flight_recorder import DIRECTORY_VARIABLE
from ....fs.messages.mount import OrderConnection
from ...admin.mounts.client import MountClient
from ...admin.offline.reintegration import send_all
from ...console import count
from ...exits import Exit, Failure
from ..testbed.clients import Client
from ..testbed.janitor import environment
from ..testbed.recordings import RINGS
from .calls import Calls
from .unmounted import UnmountedClient

AnyClient: TypeAlias = Client | UnmountedClient
Control: TypeAlias = Callable[[Callable[[MountClient], Awaitable[None]]], None]
"""Runs a function with a connection to the control socket of a client."""


class Link:
    """Injects the faults of one client, for the thread of a test. Failure if a request fails."""

    def __init__(self, client: AnyClient, control: Control) -> None:
        self.recorder = str(client.directory)
        self._client = client
        self._control = control
        self._token = trio.lowlevel.current_trio_token()

    def kill(self) -> None:
        """Kill the client."""
        trio.from_thread.run(self._client.kill, trio_token=self._token)

    def restart(self) -> None:
        """Start a client in place of the killed one."""
        with environment({DIRECTORY_VARIABLE: RINGS}):
            trio.from_thread.run(self._client.start, trio_token=self._token)

    def cut(self, *, weak: bool) -> None:
        """Take the client offline, or make it weakly connected."""

        async def disconnect(mount: MountClient) -> None:
            await mount.call(OrderConnection((Order.WEAK if weak else Order.DISCONNECT).value))

        self._control(disconnect)

    def join(self) -> None:
        """Reconnect the client, and wait until its offline log is empty."""

        async def reconnect(mount: MountClient) -> None:
            await mount.call(OrderConnection(Order.NONE.value))
            if refused := (await send_all(mount, lambda text: None)).refused:
                raise Failure(
                    Exit.PARTIAL,
                    f"the servers refused {count(refused, 'offline change')} of a test: check the"
                    " free space with `tidefs status`, and the quotas",
                )

        self._control(reconnect)


class Machine(NamedTuple):
    """``calls``: in the root of the file system. Only faults and diagrams need a ``link``.
    ``has_leases``: the servers tell it of each change."""

    calls: Calls
    link: Link | None = None
    has_leases: bool = False
