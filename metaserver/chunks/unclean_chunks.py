"""Restores the chunks whose replicas are all unclean, as after a power loss of all chunkservers.

Every such replica has all synced data, but each can have lost different unsynced writes. There is
no clean replica to copy, so the replicas are made identical, and then count as clean.
"""

from ..state.machine import State
from ..state.records import ChunkRecord
from .locations import Chunkservers, Replica
from .write_grants import Grants

CHUNKS_PER_PASS = 100


class UncleanChunks:
    """The chunks without a clean replica that one leader knows."""

    def __init__(self, state: State, servers: Chunkservers, grants: Grants) -> None:
        self._state = state
        self._servers = servers
        self._grants = grants
        self._handles: set[int] = set()

    def examine(self, handle: int, chunk: ChunkRecord) -> None:
        """Note a chunk that is not fully replicated."""
        if self._is_unclean(handle, chunk):
            self._handles.add(handle)

    def _is_unclean(self, handle: int, chunk: ChunkRecord) -> bool:
        good = self._servers.good(handle, chunk.version)
        return any(not one.replicas[handle].clean and handle not in one.damaged for one in good)

    @property
    def is_busy(self) -> bool:
        """Whether ``restore`` has work. A server that is down may have a clean replica."""
        return bool(self._handles) and self._grants.have_all_reported()

    async def restore(self) -> None:
        """Restore some of the chunks."""
        for handle in sorted(self._handles)[:CHUNKS_PER_PASS]:
            async with self._grants.exclusively(handle):
                if not self.is_busy:
                    return
                chunk = self._state.chunk(handle)
                if chunk is not None and self._is_unclean(handle, chunk):
                    version, servers = await self._grants.equalize(handle, chunk.version)
                    if not servers:
                        continue
                    for server in servers:
                        self._servers.holds(server, handle, Replica(version, clean=True))
                self._handles.discard(handle)
