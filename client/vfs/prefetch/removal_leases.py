"""Acquires write leases ahead of a program that removes a tree.

Such a program has removed a directory, and goes on to remove inodes without a write lease. With
the leases on the rest of the tree, its removals enter the write-back log without a round trip.
Other clients' reads must recall these leases, so the first such recall ends the acquisition.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from ....fs.attributes import Attributes
from ....fs.errors import TideError
from ....fs.limits import PREFETCH_PAUSE_MS, PREFETCHED_WRITE_LEASES_MAX
from ....fs.messages.meta import RemoveDirectory, Unlink
from ....fs.ports.clock import Clock
from ...cache.attributes import NS_PER_MS
from ..metadata import Metadata
from .tree_order import TreeOrder

FIRST_COUNT = 64
"""The least number of leases in a request for which a removal waits."""
BATCH_MAX = 256


class RemovalLeases:
    """Predicts the removals of one mount."""

    def __init__(
        self,
        clock: Clock,
        nursery: trio.Nursery,
        metadata: Metadata,
        acquire: Callable[[list[int]], Awaitable[bool]],
    ) -> None:
        """``acquire`` requests uncontended write leases, and returns whether it got any."""
        self._clock = clock
        self._nursery = nursery
        self._attributes = metadata.attributes
        self._names = metadata.names
        self._acquire = acquire
        self._order = TreeOrder(clock, metadata, PREFETCHED_WRITE_LEASES_MAX, self._size_of)
        self._window = self._order.window
        self._coming: dict[int, trio.Event] = {}
        self._removes_tree_until_ns = 0

    def recalled(self, inode: int) -> None:
        """Stop if another client uses an inode that was leased ahead."""
        if inode in self._window.unused:
            self._order.stop()

    def before_removal(
        self, request: Unlink | RemoveDirectory, *, is_uncontended: bool
    ) -> Awaitable[None] | None:
        """Record a removal. Returns the request for its write leases, if one is in flight."""
        inode = self._names.get(request.parent, request.name)
        is_directory = type(request) is RemoveDirectory
        if is_directory:
            self._removes_tree_until_ns = self._clock.monotonic_ns() + PREFETCH_PAUSE_MS * NS_PER_MS
        if not isinstance(inode, int):
            return None
        if inode in self._window.unused:
            self._order.hit(inode)
            if (space := self._window.space) > 0:
                self._request([], space)
        elif is_uncontended and not self._attributes.owned(inode) and inode not in self._coming:
            # The root of the tree is removed last, from a directory that is to remain.
            is_inside = not is_directory or self._attributes.owned(request.parent)
            is_in_tree = is_inside and self._clock.monotonic_ns() < self._removes_tree_until_ns
            if is_in_tree and self._order.missed(request.parent, inode, 1):
                self._request([inode], max(self._window.space, FIRST_COUNT))
        arrived = self._coming.get(inode)
        return None if arrived is None else arrived.wait()

    def _size_of(self, attributes: Attributes) -> int:
        inode = attributes.inode
        return (
            self._attributes.is_leased(inode)
            and not self._attributes.owned(inode)
            and inode not in self._coming
        )

    def _request(self, needed: list[int], space: int) -> None:
        following = [attributes.inode for attributes in self._order.take(space, BATCH_MAX)]
        if inodes := [*dict.fromkeys(needed + following)]:
            arrived = trio.Event()
            self._coming.update(dict.fromkeys(inodes, arrived))
            self._nursery.start_soon(self._wait, inodes, self._acquire(inodes), arrived)

    async def _wait(self, inodes: list[int], pending: Awaitable[bool], arrived: trio.Event) -> None:
        has_any = False
        with suppress(TideError):  # the removals are then sent to the servers
            has_any = await pending
        if not has_any:
            self._order.stop()
        for inode in inodes:
            del self._coming[inode]
        arrived.set()
