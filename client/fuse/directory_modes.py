"""Serves per-directory consistency modes, each with its own vfs and table of operations.

A mount starts with one mode. When a lookup finds a directory that is set to another mode, the vfs
of that mode is opened, and the kernel gets a node id for the directory that encodes the mode
(`nodeids.py`). All inodes looked up below it get such ids too, down to the next directory with its
own mode. So no request needs a search, and an open file stays in the mode in which it was opened,
even if the setting changes.

Two modes behave like two mounts: rename and link between them are refused.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TypeAlias

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ..modes import mode_named
from ..servers.future import settled
from ..servers.maybe_awaitable import MaybeAwaitable
from ..vfs.interface import FileSystem, KernelCaches, Known
from .dispatch import Dispatcher
from .fencing import Fencing
from .nodeids import OTHER_MODES
from .notifications import KernelNotifier
from .operations import table_of
from .served_mode import ServedMode
from .timed_caches import KernelTimedCaches

log = logging.getLogger(__name__)

OpenMode: TypeAlias = Callable[[str, KernelCaches], Awaitable[FileSystem]]
"""Opens the vfs of the named mode, given the kernel's caches."""


def serve(served: ServedMode) -> None:
    """Let the dispatcher pass requests to a mode."""
    dispatcher = served.dispatcher
    dispatcher.tables[served.number] = table_of(served)
    if served.vfs.revalidation is not None and not served.is_immutable:
        served.timed = served.vfs.revalidation.kernel = KernelTimedCaches(served, dispatcher)
    if served.vfs.locking_processes is not None:
        Fencing(served, dispatcher, served.vfs.locking_processes)


class DirectoryModes:
    """The modes of a mount, in the order of their addition. Implements ``OtherModes``."""

    def __init__(self, dispatcher: Dispatcher, device: int, opener: OpenMode | None) -> None:
        """Without an ``opener``, the mount has only its own mode."""
        self._dispatcher = dispatcher
        self._device = device
        self._open_mode = opener
        self.by_name: dict[str, ServedMode] = {}
        self.by_number: dict[int, ServedMode] = {}
        self._opening = trio.Lock()

    def cross(self, current: ServedMode, known: Known) -> MaybeAwaitable[Known]:
        """The reply to a lookup that has found a directory with a mode of its own."""
        target = self.by_name.get(known.attributes.caching)
        if target is None:
            return self._cross_later(current, known)
        if target is current:
            return current.with_node(known)
        inode = known.attributes.inode
        if target.coherence is not None:
            target.coherence.cached.inodes[inode].lookups += 1
        if current.coherence is None:
            current.forget([(inode, 1)])  # the kernel counts the lookup in the other mode
        else:
            current.coherence.cached.inodes[inode].attributes = False
            target.named_by[inode] = current.coherence
        return target.with_node(replace(known, attributes_ttl_ms=0))

    async def _cross_later(self, current: ServedMode, known: Known) -> Known:
        name = known.attributes.caching
        async with self._opening:
            if name not in self.by_name:
                await self._open(name)
        if current.coherence is not None:
            known = current.coherence.current(known)
        return await settled(self.cross(current, known))

    @property
    def _next_number(self) -> int:
        return OTHER_MODES + len(self.by_number) - 1

    def next_caches(self) -> KernelNotifier:
        """The kernel's caches for the mode that is added next."""
        caches = KernelNotifier(self._device, self._dispatcher, self._next_number)
        caches.can_expire = self.by_number[0].caches.can_expire
        return caches

    async def _open(self, name: str) -> None:
        assert self._open_mode is not None, "otherwise no lookup crosses"
        caches = self.next_caches()
        try:
            vfs = await self._open_mode(name, caches)
        except TideError as error:
            if error.code is Code.DISCONNECTED:  # a soft mount does not wait for the servers
                raise
            log.error("directories in mode %s cannot be used on this mount: %s", name, error)
            raise TideError(Code.NOT_SUPPORTED, f"mode {name}: {error}") from error
        self.add_other(name, vfs, caches)
        self._dispatcher.nursery.start_soon(caches.send_forever)

    def add_other(self, name: str, vfs: FileSystem, caches: KernelNotifier) -> None:
        """Add a mode of directories. The caller must run ``caches.send_forever``."""
        own, mode = self.by_number[0], mode_named(name)
        served = ServedMode(
            vfs,
            caches,
            self._dispatcher,
            modes=self,
            leases=mode.leases,
            sessions=mode.sessions,
            number=self._next_number,
            opens_directories=own.opens_directories,
        )
        if own.mappings.through_pages:
            served.use_page_cache()
        self.add(name, served)

    def add(self, name: str, served: ServedMode) -> None:
        """Serve a mode. The first is the mount's own."""
        self.by_name[name] = self.by_number[served.number] = served
        serve(served)
