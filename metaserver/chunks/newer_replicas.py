"""Adopts chunk versions that were granted in the history that a recovery has lost.

Replicas written in that history are newer than the state, and count as good. A replica that missed
those writes also counts as good, but has different contents. So the leader logs the newest version,
which makes the other replicas stale.
"""

from collections.abc import Iterable
from contextlib import suppress

import trio

from ...fs.errors import TideError
from ...fs.ids import version_of
from ..replication.driver import Driver
from ..state.entries import GrantChunk
from ..state.machine import State
from ..state.records import ChunkRecord
from ..state.tables.chunks import NO_CUT
from .handle_sets import HandleSet
from .locations import Chunkservers

LOGGED_AT_ONCE = 100


def rewritten_files(
    state: State, servers: Chunkservers, chunks: Iterable[tuple[int, ChunkRecord]]
) -> tuple[int, ...]:
    """During the recovery hold, the inodes of the chunks that have a version from the lost history,
    either on a replica or, once adopted, in the state."""
    recoveries = state.tables.recoveries
    if not (lost := recoveries.lost_versions):
        return ()
    inodes = {
        chunk.inode
        for handle, chunk in chunks
        if chunk.version in lost
        or recoveries.was_rewritten(handle)
        or any(holder.replicas[handle].version in lost for holder in servers.holders(handle))
    }
    return tuple(sorted(inodes - {0}))


class NewerReplicas:
    """The chunks with versions from the lost history that one leader has found."""

    def __init__(self, state: State, driver: Driver, servers: Chunkservers) -> None:
        self._state = state
        self._driver = driver
        self._servers = servers
        self._found = HandleSet()

    def examine(self, handle: int, chunk: ChunkRecord) -> None:
        """Queue the chunk if a replica has a version from the lost history."""
        if self._lost_version(handle, chunk):
            self._found.add(handle)

    async def adopt(self) -> bool:
        """Log the versions of the queued chunks. Return whether any was logged."""
        adopted = HandleSet()
        while some := self._found.take(LOGGED_AT_ONCE):
            async with trio.open_nursery() as nursery:
                for handle in some:
                    nursery.start_soon(self._adopt, handle, adopted)
        self._servers.changed.update(adopted)
        return bool(adopted)

    async def _adopt(self, handle: int, adopted: HandleSet) -> None:
        chunk = self._state.chunk(handle)
        if chunk is not None and (version := self._lost_version(handle, chunk)):
            with suppress(TideError):  # the chunk was deleted or granted meanwhile
                await self._driver.perform(GrantChunk(handle, version, NO_CUT))
                adopted.add(handle)

    def _lost_version(self, handle: int, chunk: ChunkRecord) -> int:
        """The newest version of an intact replica, if the lost history has granted it; else 0."""
        recovery = self._state.tables.recoveries.last
        if recovery is None or chunk.in_doubt:  # the next grant compares the replicas
            return 0
        intact = self._servers.intact(handle, chunk.version + 1)
        newest = max((holder.replicas[handle].version for holder in intact), default=0)
        return newest if newest < version_of(recovery.term, 0) else 0
