"""Hoarding: keeps the files that the user has selected available offline.

Kistler and Satyanarayanan (1992, section 4.3) use a list of paths with priorities, and a *hoard
walk* (`walk.py`), which periodically fetches what is missing or stale.

Files that a walk finds within the hoard's share of the cache (``Members``) are never evicted, even
on a full disk. Only a later, complete walk ends that protection. Priorities decide which files get
the share.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import suppress

import trio

from ....fs.codec import pack
from ....fs.errors import Code, TideError
from ....fs.limits import HOARD_CHANGED_MS, HOARD_PRIORITY_MAX, HOARD_WALK_MS
from ...servers.deferred_tasks import Starter
from ...vfs.vfs import Vfs
from ...wholefile.container import Container
from ...wholefile.store import Containers
from ..disconnected import records
from ..disconnected.connectivity import State
from ..disconnected.local import Local, hoard_entries, put_hoard_entries
from ..disconnected.records import HoardCheck, HoardEntry
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import decoded
from .refresh import Refresher, UsedInodes
from .walk import Members, Walk, Walked

log = logging.getLogger(__name__)

HOARDED_PARTS = 3, 4
"""The hoard's share of the cache, as a fraction. The rest is for other files."""


def _ignore(walked: Walked) -> None:
    pass


class Hoard:
    """The hoard list of a mount, and its walks. Implements ``Hoarded``."""

    def __init__(
        self, local: Local, servers: DisconnectableServers, containers: Containers, vfs: Vfs
    ) -> None:
        self._journal = local.journal
        self._tree = local.tree
        self._servers = servers
        self._containers = containers
        self.refresher = Refresher(servers, local.tree, vfs)
        self._members: Members | None = None
        """The members that the last complete walk found; None before the first walk."""
        self._unfinished: Members | None = None
        """The members that a later, running or interrupted walk has found."""
        self._list_changed = trio.Event()
        self._walking = trio.Lock()
        self._changed = trio.Event()
        self._urgent = trio.Event()
        """Set when a hoarded name may refer to a new file, so that the cached file is
        unreachable."""

    # --- the list

    def add(self, path: str, priority: int, *, recursive: bool) -> None:
        """Add a path to the list, or update its entry. The path need not exist."""
        if not 1 <= priority <= HOARD_PRIORITY_MAX:
            raise TideError(
                Code.INVALID, f"priority {priority}: it must be between 1 and {HOARD_PRIORITY_MAX}"
            )
        path = _normal(path)
        others = [entry for entry in self.all() if entry.path != path]
        if all(entry.path != path or entry.recursive < recursive for entry in self.all()):
            self._journal.delete(records.HOARD_CHECK)  # it did not cover the new paths
        self._put([*others, HoardEntry(path, priority, recursive)])

    def remove(self, path: str) -> bool:
        """Remove a path from the list, without evicting its files. Return whether it was listed."""
        before = self.all()
        after = [entry for entry in before if entry.path != _normal(path)]
        self._put(after)
        return len(after) < len(before)

    def all(self) -> list[HoardEntry]:
        """The list, the highest priority first."""
        return hoard_entries(self._journal)

    def _put(self, entries: list[HoardEntry]) -> None:
        put_hoard_entries(self._journal, entries)
        self._changed.set()
        self._list_changed.set()
        self._journal.commit()

    # --- members

    def has(self, inode: int) -> bool:
        """Whether a walk has found an inode, or the first walk may still find it."""
        if self._members is None or inode in self._members.inodes:
            return True
        return self._unfinished is not None and inode in self._unfinished.inodes

    def protects(self, container: Container) -> bool:
        """Whether a container must not be evicted."""
        members = self._members
        return members is None or self.has(container.inode) or members.admits(container)

    def _adopt(self, walk: Walk) -> None:
        """Adopt the result of a complete walk: files that it has not found can be evicted."""
        self._members, self._unfinished = walk.members, None
        self._containers.hoard_changed(self)

    async def _find_members(self) -> None:
        """Apply the list to the local tree, without contacting the servers."""
        async with self._walking:
            walk = self._new_walk(None, _ignore)
            await walk.run(self.all())
            self._adopt(walk)

    async def _follow_list(self) -> None:
        """Apply changes of the list at once, even offline."""
        while True:
            await self._list_changed.wait()
            self._list_changed = trio.Event()
            await self._find_members()

    # --- walks

    async def walk(self, on_progress: Callable[[Walked], None] = _ignore) -> Walked:
        """Fetch what is missing or stale, reporting progress to ``on_progress``. DISCONNECTED
        unless the mount is connected."""
        async with self._walking:
            self._check_connected()
            walk = self._new_walk(self.refresher, on_progress, fetches=True)
            self._unfinished = walk.members
            try:
                walked = await self._compare(walk)
                self._check_connected()  # otherwise most failures are due to the disconnection
            except BaseException:
                self._list_changed.set()  # files fetched so far become members
                raise
            self._adopt(walk)
            return walked

    async def status(self, on_progress: Callable[[Walked], None] = _ignore) -> Walked:
        """Report what would be missing if the mount went offline. A connected mount compares names
        and versions with the servers, and leaves fetching to the next walk."""
        if self._servers.state is State.CONNECTED:
            walk = self._new_walk(self.refresher, on_progress)
            walked = await self._compare(walk)
            if walked.missing:
                self._changed.set()
                if self._members is not None and self._members.inodes - walk.members.inodes:
                    self._urgent.set()
            if not self._servers.emulates:
                return walked
        walked = await self._new_walk(None, on_progress).run(self.all())
        return walked._replace(check=self._last_check())

    async def _compare(self, walk: Walk) -> Walked:
        """Run a walk that queries the servers, and record its time if all queries succeeded."""
        began_ns, state_changed = self._servers.clock.wall_ns(), self._servers.changed
        await self.refresher.catch_up()
        entries = self.all()
        walked = await walk.run(entries)
        with suppress(TideError):  # ``UsedInodes`` retries
            await self.refresher.volumes()
        if not walk.has_compared or state_changed.is_set() or entries != self.all():
            return walked._replace(check=self._last_check())
        check = HoardCheck(began_ns, walk.outdated)
        self._journal.put(records.HOARD_CHECK, pack(check))
        try:
            self._journal.commit()
        except TideError as error:  # the next commit includes it
            log.warning("the time of the hoard walk is not stored yet: %s", error)
        return walked._replace(check=check, is_current=True)

    def _last_check(self) -> HoardCheck:
        packed = self._journal.get(records.HOARD_CHECK)
        return HoardCheck() if packed is None else decoded(HoardCheck, packed)

    def age_ms(self, check: HoardCheck) -> int | None:
        """The age of a comparison; None if there was none, or the clock has been set back."""
        age_ns = self._servers.clock.wall_ns() - check.time_ns
        return age_ns // 1_000_000 if check.time_ns and age_ns >= 0 else None

    def _check_connected(self) -> None:
        state = self._servers.state
        if state is not State.CONNECTED:
            raise TideError(
                Code.DISCONNECTED,
                f"the mount is {state.value}: files are fetched when it is connected again",
            )

    def _new_walk(
        self,
        refresher: Refresher | None,
        on_progress: Callable[[Walked], None],
        *,
        fetches: bool = False,
    ) -> Walk:
        part, parts = HOARDED_PARTS
        share_bytes = self._containers.capacity_bytes * part // parts
        return Walk(
            self._tree, self._containers, refresher, share_bytes, on_progress, fetches=fetches
        )

    # --- automatic walks

    def changed_elsewhere(self, inodes: list[int]) -> None:
        """Schedule a walk if other clients are about to change hoarded inodes."""
        if any(map(self.has, inodes)):
            self._changed.set()

    async def run(self) -> None:
        """Walk after each reconnection, some time after changes, and periodically, forever."""
        await self._find_members()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_list)
            await self._walk_regularly()

    async def _walk_regularly(self) -> None:
        while True:
            state_changed = self._servers.changed
            if self._servers.state is not State.CONNECTED:
                await state_changed.wait()
                continue
            self._changed, self._urgent = trio.Event(), trio.Event()
            if self.all():
                await self._walk_quietly()
            with trio.move_on_after(HOARD_WALK_MS / 1000) as pause:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._wait_for_changes, pause)
                    await state_changed.wait()
                    pause.cancel()

    async def _wait_for_changes(self, pause: trio.CancelScope) -> None:
        await self._changed.wait()
        with trio.move_on_after(HOARD_CHANGED_MS / 1000):  # more changes may follow
            await self._urgent.wait()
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
    nursery: Starter,
) -> Hoard:
    """Start the hoard of a mount, and the other tasks that prepare it for offline use."""
    hoard = Hoard(local, servers, containers, vfs)
    used = UsedInodes(servers, local.tree, hoard.refresher, hoard.has)
    nursery.start_soon(hoard.run)
    nursery.start_soon(used.run)
    return hoard


def _normal(path: str) -> str:
    """The path without ``.``, ``..`` and double slashes."""
    return os.path.normpath("/" + path.lstrip("/"))
