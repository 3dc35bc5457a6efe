"""Keeps recently used inodes available offline, even if they are not hoarded.

Offline, looking up a name that is not known to exist or to be absent is an error. So each directory
is listed soon after a lookup in it. Symlink targets, extended attributes and volume roots are
fetched too. This module also limits the size of the local tree.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.limits import (
    HOARD_WALK_MS,
    OFFLINE_INODES_MAX,
    OFFLINE_PREFETCH_DELAY_MS,
    PREFETCHED_ENTRIES_MAX,
)
from ..disconnected.connectivity import State
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import Tree, Wanted
from .refresh import Refresher

log = logging.getLogger(__name__)

WANTED_AT_ONCE = 1_000
FETCHED_AT_ONCE = 4
DROPPED_AT_ONCE = 200
PAUSES = 20
"""The pause before a frequently changing directory is listed again, as a multiple of the time that
its listing took."""


class UsedInodes:
    """The used inodes of one mount. ``is_hoarded``: whether an inode must stay cached."""

    def __init__(
        self,
        servers: DisconnectableServers,
        tree: Tree,
        refresher: Refresher,
        is_hoarded: Callable[[int], bool],
    ) -> None:
        self._servers = servers
        self._tree = tree
        self._refresher = refresher
        self._is_hoarded = is_hoarded
        self._not_before: dict[int, float] = {}
        """When a directory may be listed again."""
        self._evict_after = 0.0

    async def run(self) -> None:
        """Fetch and evict periodically, forever."""
        while True:
            if self._servers.state is not State.DISCONNECTED:
                await self._fetch_volumes()
            await trio.sleep(OFFLINE_PREFETCH_DELAY_MS / 1000)
            if self._servers.state is State.CONNECTED:
                await self.fetch_wanted()
                await self.drop()

    async def _fetch_volumes(self) -> None:
        try:
            await self._refresher.volumes()
        except TideError as error:
            log.debug("the roots of volumes are not known yet: %s", error)

    async def fetch_wanted(self) -> None:
        """Fetch the missing or stale metadata."""
        now = trio.current_time()
        self._not_before = {one: time for one, time in self._not_before.items() if time > now}
        todo = [
            one
            for one in self._tree.wanted(WANTED_AT_ONCE)
            if one.inode.number not in self._not_before
        ]

        async def work() -> None:
            while todo and self._servers.state is State.CONNECTED:
                await self._fetch(todo.pop())

        async with trio.open_nursery() as nursery:
            for _ in range(min(len(todo), FETCHED_AT_ONCE)):
                nursery.start_soon(work)

    async def _fetch(self, one: Wanted) -> None:
        number, began = one.inode.number, trio.current_time()
        is_too_long = one.names and one.inode.size > PREFETCHED_ENTRIES_MAX
        try:
            if is_too_long:
                self._tree.cancel_refresh(number)
            elif one.names:
                await self._refresher.names(number)
            if self._tree.lacks(one.inode):
                await self._refresher.details(one.inode)
        except TideError as error:
            if error.code is Code.NOT_CACHED:
                return  # the mount went offline
            log.debug("inode %d stays incomplete: %s", number, error)
            self._tree.cancel_refresh(number)
            if error.code is Code.STALE_HANDLE:  # so an entry for it is stale
                dentry = self._tree.entry(number)
                if dentry is not None:
                    self._tree.want(dentry[0], names=True)
        ended = trio.current_time()
        self._not_before[number] = ended + PAUSES * (ended - began)

    async def drop(self) -> None:
        """Evict unlinked inodes, and the least used ones if the tree is too large."""
        while self._tree.drop_nameless(DROPPED_AT_ONCE, self._servers.is_open):
            await trio.lowlevel.checkpoint()
        if self._tree.count > OFFLINE_INODES_MAX and trio.current_time() >= self._evict_after:
            await self._evict()
            if self._tree.count > OFFLINE_INODES_MAX:  # all of it is in use
                self._evict_after = trio.current_time() + HOARD_WALK_MS / 1000

    async def _evict(self) -> None:
        """Evict the entries of directories that were not used recently, bottom up. The directories
        themselves stay."""
        recent = self._refresher.recently_used()
        for directory in self._tree.complete():
            await trio.lowlevel.checkpoint()
            if self._tree.count <= OFFLINE_INODES_MAX * 9 // 10:
                return
            inodes = {directory, *(inode for _, inode in self._tree.names(directory))}
            stays = any(map(self._is_hoarded, inodes)) or any(
                map(self._tree.has_local_changes, inodes)
            )
            if stays or not recent.isdisjoint(inodes) or self._has_names(inodes - {directory}):
                continue
            self._tree.forget_names(directory)
            while self._tree.drop_nameless(DROPPED_AT_ONCE, self._servers.is_open):
                await trio.lowlevel.checkpoint()

    def _has_names(self, inodes: set[int]) -> bool:
        """Whether any of these directories has cached entries."""
        known = (self._tree.inode(inode) for inode in inodes)
        return any(
            one is not None
            and one.kind is Kind.DIRECTORY
            and one.size > 0
            and self._tree.is_complete(one.number)
            for one in known
        )
