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


def serve(served: ServedMode, dispatcher: Dispatcher) -> None:
    """Let the dispatcher pass requests to a mode."""
    coherence, moved = served.coherence, served.moved_directories
    moved.is_held, moved.threads = dispatcher.may_hold, dispatcher.recent_threads
    served.caches.page_locks.unanswered = dispatcher.unanswered
    if coherence is not None:
        coherence.replies.unprocessed = dispatcher.unprocessed
        coherence.is_busy = dispatcher.may_hold
        coherence.implied = dispatcher.implied
        moved.is_held = lambda inode: dispatcher.may_hold(inode) or coherence.is_expiring(inode)
    served.restarts = dispatcher.restarts
    dispatcher.tables[served.number] = table_of(served)
    if served.vfs.revalidation is not None and not served.is_immutable:
        served.timed = served.vfs.revalidation.kernel = KernelTimedCaches(served, dispatcher)
    if served.vfs.locking_processes is not None:
        Fencing(served, dispatcher, served.vfs.locking_processes)


class DirectoryModes:
    """Implements ``OtherModes``."""

    def __init__(
        self, name: str, own: ServedMode, dispatcher: Dispatcher, device: int, opener: OpenMode
    ) -> None:
        """``name`` is that of the mount's ``own`` mode."""
        self._dispatcher = dispatcher
        self._device = device
        self._open_mode = opener
        self.by_name = {name: own}
        self.by_number = {own.number: own}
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
        return await settled(self.cross(current, known))

    @property
    def _next_number(self) -> int:
        return OTHER_MODES + len(self.by_number) - 1

    def next_caches(self) -> KernelNotifier:
        """The kernel's caches for the mode that is added next."""
        caches = KernelNotifier(self._device, mode=self._next_number)
        caches.can_expire = self.by_number[0].caches.can_expire
        return caches

    async def _open(self, name: str) -> None:
        caches = self.next_caches()
        try:
            vfs = await self._open_mode(name, caches)
        except TideError as error:
            if error.code is Code.DISCONNECTED:  # a soft mount does not wait for the servers
                raise
            log.error("directories in mode %s cannot be used on this mount: %s", name, error)
            raise TideError(Code.NOT_SUPPORTED, f"mode {name}: {error}") from error
        self.add(name, vfs, caches).start(self._dispatcher.nursery)

    def add(self, name: str, vfs: FileSystem, caches: KernelNotifier) -> ServedMode:
        """Add a mode, which the caller must start."""
        own, number, mode = self.by_number[0], self._next_number, mode_named(name)
        served = ServedMode(
            vfs,
            caches,
            leases=mode.leases,
            sessions=mode.sessions,
            number=number,
            opens_directories=own.opens_directories,
        )
        served.modes = self
        if own.mappings.through_pages:
            served.use_page_cache()
        self.by_name[name] = self.by_number[number] = served
        serve(served, self._dispatcher)
        return served
