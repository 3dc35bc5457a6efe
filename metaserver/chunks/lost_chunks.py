"""Searches the chunkservers for a chunk that none has reported, before it counts as lost.

A chunk is unreported if it was created after its server's report. So ``Chunkservers.is_lost`` is
only a suspicion until all servers were asked.
"""

from ...fs.errors import Code, TideError
from ...fs.messages.chunk import SetVersion
from ..state.machine import State
from ..state.records import ChunkRecord
from ..state.tables.chunks import NO_CUT
from .chunk_locks import ChunkLocks
from .locations import Chunkservers
from .replicas import Replicas, name_of
from .reservations import VersionCounter
from .server_choice import ServerChoice


class LostChunks:
    """Decides whether a chunk without a reported replica is lost."""

    def __init__(
        self,
        state: State,
        servers: Chunkservers,
        replicas: Replicas,
        versions: VersionCounter,
        locks: ChunkLocks,
        choice: ServerChoice,
    ) -> None:
        self._state = state
        self._servers = servers
        self._replicas = replicas
        self._versions = versions
        self._locks = locks
        self._choice = choice

    async def search(self, handle: int) -> bool:
        """Query all servers for a chunk that none has reported. Return whether the result is
        conclusive: the chunk is then either found or lost."""
        async with self._locks.exclusively(handle):
            chunk = self._state.chunk(handle)
            if chunk is not None and self._servers.is_lost(handle):
                try:
                    await self.is_found(chunk, handle)
                except TideError:
                    return False
        return True

    async def check_not_lost(self, handle: int, chunk: ChunkRecord) -> None:
        """Raise DEVICE_ERROR if no server has a locked chunk."""
        if self._servers.is_lost(handle) and not await self.is_found(chunk, handle):
            detail = "is on no chunkserver, and all of them are up: its data is lost"
            raise TideError(Code.DEVICE_ERROR, f"{name_of(handle)} {detail}")

    async def is_found(self, chunk: ChunkRecord, handle: int) -> bool:
        """Whether a server has a locked chunk that none has reported. Raises UNAVAILABLE if a
        server that does not reply may have it."""
        request = SetVersion(handle, chunk.version, self._versions.next(), NO_CUT)
        up = [server.server for server in self._servers.up()]
        taken = await self._replicas.set_version(request, up, quietly=True)
        if not taken.accepted and len(taken.absent) + len(taken.outdated) < len(up):
            raise self._choice.too_few(handle, 0)
        return bool(taken.accepted)
