"""Queries the metaservers about many inodes and names with few requests."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import trio

from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.limits import LEASE_BATCH_MAX, READDIR_ENTRIES_MAX
from ....fs.messages.leases import Confirm
from ....fs.messages.meta import GetAttributes, GetSpace, Lookup, ReadDirectory
from ...servers.interface import MetaServers

MISSED = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY})
"""The errors for inodes and names that do not exist."""


class Queries:
    """The queries of one client."""

    def __init__(self, meta: MetaServers) -> None:
        self._meta = meta
        self._limited: dict[int, bool] = {}

    async def attributes(self, local_numbers: Mapping[int, int]) -> dict[int, Attributes]:
        """The attributes of the inodes that exist. ``to_local`` maps remote numbers to the local
        numbers that are the keys of the result."""
        found: dict[int, Attributes] = {}
        wanted = sorted(local_numbers)
        for start in range(0, len(wanted), LEASE_BATCH_MAX):
            reply = await self._meta.call(Confirm(wanted[start : start + LEASE_BATCH_MAX]))
            found.update((one.inode, one) for one in reply.attributes)

        async def query(inode: int) -> None:
            """Query an inode that is deleted, or on which another client holds a write lease."""
            try:
                found[inode] = (await self._meta.call(GetAttributes(inode))).attributes
            except TideError as error:
                if error.code is not Code.STALE_HANDLE:
                    raise

        await each(query, [inode for inode in wanted if inode not in found])
        return {local_numbers[inode]: attributes for inode, attributes in found.items()}

    async def lookup(self, directory: int, name: bytes) -> int:
        """The inode of a name; 0: there is none."""
        try:
            return (await self._meta.call(Lookup(directory, name))).attributes.inode
        except TideError as error:
            if error.code not in MISSED:
                raise
            return 0

    async def names(self, directory: int) -> list[bytes]:
        """All names in a directory; none if it does not exist."""
        names: list[bytes] = []
        cookie = 0
        while True:
            try:
                page = await self._meta.call(ReadDirectory(directory, cookie, READDIR_ENTRIES_MAX))
            except TideError as error:
                if error.code not in (*MISSED, Code.ACCESS_DENIED):
                    raise
                return names
            names += [entry.name for entry in page.entries]
            if page.end:
                return names
            cookie = page.entries[-1].cookie

    async def limited(self, directories: Iterable[int]) -> set[int]:
        """The directories that are in a volume with a quota."""
        wanted = set(directories)

        async def query(inode: int) -> None:
            try:
                self._limited[inode] = (await self._meta.call(GetSpace(inode))).by_quota
            except TideError as error:
                if error.code not in MISSED:
                    raise
                self._limited[inode] = False

        await each(query, [inode for inode in wanted if inode not in self._limited])
        return {inode for inode in wanted if self._limited[inode]}


async def each(function: Callable[[Any], Any], values: Sequence[Any], at_once: int = 64) -> None:
    """Call an async function for each value, several at a time. The first error cancels the
    rest."""
    left = iter(values)
    failures: list[TideError] = []

    async def work(others: trio.CancelScope) -> None:
        try:
            for value in left:
                await function(value)
        except TideError as error:
            failures.append(error)
            others.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(min(at_once, len(values))):
            nursery.start_soon(work, nursery.cancel_scope)
    if failures:
        raise failures[0]
