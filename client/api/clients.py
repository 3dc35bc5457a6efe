"""A connection's clients of one cluster: one for names, and one for each other mode in use.

All clients send each change before its call returns, because no process outlives the application to
write changes back.
"""

from collections.abc import Awaitable, Callable

import trio

from ...fs.errors import TideError
from ...fs.ids import ROOT
from ...fs.limits import API_CACHE_BYTES
from ..client import Client, close_all
from ..modes import MODES, Mode, Validity, ValidityBasis, mode_named
from ..options import MountOptions
from ..vfs.vfs import Vfs
from .fence import Fence

_NEVER = Validity(ValidityBasis.NEVER)
CLOSE_TO_OPEN = MODES["nfs"]._replace(attributes=_NEVER, entries=_NEVER)
"""Mode ``nfs`` without cached names and attributes. It holds no leases, so other clients never wait
for it."""


def api_mode(name: str) -> Mode:
    """The mode in which files of the named mode are opened. A connection never works offline, and a
    connected ``coda`` client behaves like ``afs``. A file without a mode needs no leases: see
    ``AsyncFile``."""
    if name in ("", CLOSE_TO_OPEN.name):
        return CLOSE_TO_OPEN
    mode = mode_named(name)
    return MODES["afs"] if mode.disconnects else mode


def options_for(mode: Mode, timeout_ms: int | None, *, read_only: bool) -> MountOptions:
    """The options of a client."""
    return MountOptions(
        mode=mode,
        timeout_ms=timeout_ms,
        cache_bytes=None if mode.session_semantics else API_CACHE_BYTES,
        read_only=read_only,
        write_back=False,
    )


class Clients:
    """``own`` is in mode CLOSE_TO_OPEN. The others serve open files, and paths to referrals."""

    def __init__(
        self, own: Client, opener: Callable[[Mode], Awaitable[Client]], fence: Fence
    ) -> None:
        self.own = own
        self.fence = fence
        self.fence.cover(own.vfs)
        self._opener = opener
        self._by_mode = {CLOSE_TO_OPEN.name: own}
        self._opening = trio.Lock()

    def opened(self, name: str) -> Vfs | None:
        """The vfs for the named mode, if it is open."""
        client = self._by_mode.get(api_mode(name).name)
        return None if client is None else client.vfs

    async def vfs_for(self, name: str) -> Vfs:
        """The vfs for the named mode, which is opened at its first use."""
        mode = api_mode(name)
        if mode.name not in self._by_mode:
            async with self._opening:
                if mode.name not in self._by_mode:
                    self._by_mode[mode.name] = await self._opener(mode)
                    self.fence.cover(self._by_mode[mode.name].vfs)
        return self._by_mode[mode.name].vfs

    @property
    def unwritten_bytes(self) -> int:
        """The number of written bytes that no server has."""
        return sum(client.vfs.unwritten_bytes for client in self._by_mode.values())

    def unsent_paths(self) -> list[bytes]:
        """The last known paths of the files with such bytes."""
        names = self.own.vfs.core.metadata.names.places()
        unsent = (client.vfs.unsent(ROOT, names) for client in self._by_mode.values())
        return [path for files in unsent for path in files.paths]

    @property
    def trouble(self) -> str:
        """Why the metaservers are unavailable; empty if they are not."""
        return next(filter(None, (client.meta.trouble for client in self._by_mode.values())), "")

    async def close(self) -> list[TideError]:
        """End all sessions, also if cancelled. Returns the errors of unreported writes."""
        return await close_all(self._by_mode.values())


async def open_clients(opener: Callable[[Mode], Awaitable[Client]], fence: Fence) -> Clients:
    """Open the first client of a cluster. Its id map serves all modes."""
    own = await opener(CLOSE_TO_OPEN)
    await own.follow_ids()
    return Clients(own, opener, fence)
