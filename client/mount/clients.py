"""The clients of one mount: its own, and one for each other consistency mode of a directory.

They are as independent of each other as the clients of two mounts.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence

import trio

from ...fs.errors import Code, TideError
from ..client import Client, WriteBackState
from ..coda.disconnected.salvage import Backlog
from ..modes import Mode, mode_named
from ..vfs.interface import KernelCaches
from ..vfs.vfs import Vfs

log = logging.getLogger(__name__)

OpenClient = Callable[[Mode], Awaitable[Client]]


class Clients:
    """All clients of a mount. ``own`` is the client for the mount's own mode."""

    def __init__(
        self,
        own: Client,
        opener: OpenClient,
        cache_locks: dict[str, int],
        *,
        is_hard: bool,
        others: Sequence[Client] = (),
    ) -> None:
        """``cache_locks`` has the descriptor that locks the cache directory of each mode;
        ``opener`` adds to it."""
        self.own = own
        self.cache_locks = cache_locks
        self._opener = opener
        self._is_hard = is_hard
        self.all = [own, *others]

    @property
    def disconnectable(self) -> Client | None:
        """The client that can work offline, if there is one."""
        return next((client for client in self.all if client.disconnection is not None), None)

    @property
    def write_back_state(self) -> WriteBackState:
        """The combined write-back state of all clients."""
        states = [client.write_back_state for client in self.all]
        return WriteBackState(
            sum(one.unwritten_bytes for one in states),
            "; ".join(dict.fromkeys(one.waits_for for one in states if one.waits_for)),
        )

    @property
    def is_blocked(self) -> bool:
        """Whether servers do not answer, or have no space."""
        return any(one.trouble or one.lacks_space for one in self.all)

    @property
    def with_unsent(self) -> list[Vfs]:
        """The file systems with changes that would end with this process."""
        return [one.vfs for one in self.all if one.disconnection is None and one.vfs.has_unsent]

    async def write_back(self) -> None:
        """Send the changes so far. Their writers learn of any errors, as after any write-back."""
        for client in self.all:
            await client.vfs.contents.write_back()

    @property
    def backlog(self) -> Backlog:
        """The changes that are only on this machine, and the unresolved conflicts."""
        client = self.disconnectable
        if client is None or client.disconnection is None:
            return Backlog()
        return client.disconnection.overview.backlog

    async def open_mode(self, name: str, kernel: KernelCaches) -> Vfs:
        """Open a client for one more mode. On a hard mount this waits for the servers."""
        mode = mode_named(name)
        while True:
            try:
                client = await self._opener(mode)
            except TideError as error:
                if error.code is not Code.DISCONNECTED or not self._is_hard:
                    raise
                log.warning("the client for directories in mode %s is waiting: %s", name, error)
            else:
                break
        client.vfs.kernel = kernel
        self.all.append(client)
        log.info("opened a client for directories in mode %s", name)
        return client.vfs

    def leave_kernel(self) -> None:
        """Detach all clients from the kernel's caches, after the driver has stopped."""
        for client in self.all:
            client.vfs.kernel = None

    async def close(self) -> None:
        """Close all clients with ``Client.close``. Raises the first TideError of the write-back."""
        failures: list[TideError] = []

        async def close(client: Client) -> None:
            try:
                await client.close()
            except TideError as error:
                failures.append(error)

        async with trio.open_nursery() as nursery:
            for client in self.all:
                nursery.start_soon(close, client)
        if failures:
            raise failures[0]
