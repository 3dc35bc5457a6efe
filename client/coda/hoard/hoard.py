"""Hoarding: what people want to have on this machine when no server answers.

Kistler and Satyanarayanan (1992, section 4.3) have a list of paths with priorities, and a *hoard
walk* (`walk.py`), which regularly fetches what is missing or out of date.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

import trio

from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import HOARD_CHANGED_MS, HOARD_WALK_MS
from ...vfs.vfs import Vfs
from ...wholefile.store import Containers
from ..disconnected import records
from ..disconnected.connectivity import State
from ..disconnected.local import Local
from ..disconnected.records import HoardEntry
from ..disconnected.servers import DisconnectableServers
from .cached_versions import CachedVersions
from .refresh import Refresher
from .used_inodes import UsedInodes
from .walk import Walk, Walked

log = logging.getLogger(__name__)

PRIORITY_MAX = 1_000
HOARDED_PARTS = 3, 4
"""The hoard takes so much of the cache. The rest is for other files."""


def _untold(walked: Walked) -> None:
    pass


class Hoard:
    """The list of a mount, and its walks."""

    def __init__(
        self, local: Local, servers: DisconnectableServers, containers: Containers, vfs: Vfs
    ) -> None:
        self._journal = local.journal
        self._tree = local.tree
        self._servers = servers
        self._containers = containers
        self.refresher = Refresher(servers, local.tree, vfs)
        self.priorities: dict[int, int] = {}
        """Of all inodes that the last walk has found."""
        self._walking = trio.Lock()
        self._changed = trio.Event()

    # --- the list

    def add(self, path: str, priority: int, *, recursive: bool) -> None:
        """Put a path on the list, or change its entry. It need not exist."""
        if not 1 <= priority <= PRIORITY_MAX:
            raise TideError(
                Code.INVALID, f"priority {priority}: it must be between 1 and {PRIORITY_MAX}"
            )
        path = _normal(path)
        others = [entry for entry in self.all() if entry.path != path]
        self._put([*others, HoardEntry(path, priority, recursive)])

    def remove(self, path: str) -> bool:
        """Take a path off the list; whether it was there. What is cached stays for now."""
        before = self.all()
        after = [entry for entry in before if entry.path != _normal(path)]
        self._put(after)
        return len(after) < len(before)

    def all(self) -> list[HoardEntry]:
        """The list, the highest priority first."""
        packed = self._journal.get(records.HOARDED)
        entries = [] if packed is None else unpack(packed)
        return [
            HoardEntry(os.fsdecode(path), priority, recursive)
            for path, priority, recursive, *_ in entries
        ]

    def _put(self, entries: list[HoardEntry]) -> None:
        entries.sort(key=lambda entry: (-entry.priority, entry.path))
        packed = pack([(os.fsencode(one.path), one.priority, one.recursive) for one in entries])
        self._journal.put(records.HOARDED, packed)
        self._journal.commit()
        self._changed.set()

    # --- walks

    async def walk(self, told: Callable[[Walked], None] = _untold) -> Walked:
        """Fetch what is missing or out of date. ``told`` hears of the progress. DISCONNECTED when
        this machine does not work with its servers."""
        async with self._walking:
            self._check_connected()
            walk = self._new_walk(self.refresher, told)
            walked = await walk.run(self.all())
            self._check_connected()  # else most of it has failed for that
            self._prefer(walk)
            return walked

    def has(self, inode: int) -> bool:
        """Whether the last walk has found an inode."""
        return inode in self.priorities

    async def status(self) -> Walked:
        """What would be missing if no server answered from now on. Fetches nothing."""
        return await self._new_walk(None, _untold).run(self.all())

    def _check_connected(self) -> None:
        state = self._servers.state
        if state is not State.CONNECTED:
            raise TideError(
                Code.DISCONNECTED,
                f"the mount is {state.value}: files are fetched when it is connected again",
            )

    def _new_walk(self, refresher: Refresher | None, told: Callable[[Walked], None]) -> Walk:
        part, parts = HOARDED_PARTS
        room_bytes = self._containers.capacity_bytes * part // parts
        return Walk(self._tree, self._containers, refresher, room_bytes, told)

    def _prefer(self, walk: Walk) -> None:
        """What the walk has found stays longer than other files."""
        priorities = self.priorities = walk.priorities
        self._containers.sort(lambda inode: priorities.get(inode, 0))

    # --- by itself

    def changed_elsewhere(self, inodes: list[int]) -> None:
        """Others are about to change these inodes."""
        if not self.priorities.keys().isdisjoint(inodes):
            self._changed.set()

    async def run(self) -> None:
        """Walk after each reconnection, some time after changes, and regularly, for ever."""
        local = self._new_walk(None, _untold)
        await local.run(self.all())
        self._prefer(local)
        while True:
            state_changed = self._servers.changed
            if self._servers.state is not State.CONNECTED:
                await state_changed.wait()
                continue
            self._changed = trio.Event()
            if self.all():
                await self._walk_quietly()
            with trio.move_on_after(HOARD_WALK_MS / 1000) as pause:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._wait_for_changes, pause)
                    await state_changed.wait()
                    pause.cancel()

    async def _wait_for_changes(self, pause: trio.CancelScope) -> None:
        await self._changed.wait()
        await trio.sleep(HOARD_CHANGED_MS / 1000)  # there may be more
        pause.cancel()

    async def _walk_quietly(self) -> None:
        try:
            walked = await self.walk()
        except TideError as error:
            log.info("the hoard walk has ended: %s", error)
            return
        if walked.fetched:
            log.info("%d files were fetched for the hoard", walked.fetched)
        for missing in walked.missing[:1]:
            log.warning("%d hoarded paths are missing, such as %s", len(walked.missing), missing)


def open_hoard(
    local: Local,
    servers: DisconnectableServers,
    containers: Containers,
    vfs: Vfs,
    nursery: trio.Nursery,
) -> Hoard:
    """The hoard of a mount, and everything else that prepares it for the time without servers."""
    hoard = Hoard(local, servers, containers, vfs)
    used = UsedInodes(servers, local.tree, hoard.refresher, hoard.has)
    cached = CachedVersions(local.tree, containers, vfs.core.metadata)
    servers.changed_elsewhere = hoard.changed_elsewhere
    servers.cut_off = cached.show
    if servers.emulates:
        cached.show()
    nursery.start_soon(hoard.run)
    nursery.start_soon(used.run)
    return hoard


def _normal(path: str) -> str:
    """The path without ``.``, ``..`` and double slashes."""
    return os.path.normpath("/" + path.lstrip("/"))
