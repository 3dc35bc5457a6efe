"""Has the chunkservers sync the data of snapshots before a file shares it.

A snapshot may contain unsynced data. A client syncs only the chunks that it has written, so a power
loss after an fsync(2) of the sharing file would otherwise lose that file's data.
"""

from ...fs.errors import Code, TideError
from ...fs.limits import SYNC_TIMEOUT_MS
from ...fs.messages.chunk import SyncAllChunks
from ..state.machine import State
from .chunk_manager import ChunkManager


class SnapshotSync:
    """Sends each chunkserver one request for all snapshots so far, however many files share."""

    def __init__(self, state: State, chunks: ChunkManager) -> None:
        self._state = state
        self._chunks = chunks
        self._connections = chunks.connections
        self._floors: dict[int, int] = {}
        """By server, the write floor of the newest snapshot that it has synced in this term."""

    @property
    def is_done(self) -> bool:
        """Whether all chunkservers that are up have synced all snapshots."""
        return self._chunks.settled and not self._behind()

    def _behind(self) -> list[int]:
        floor = self._state.tables.history.floor
        servers = self._connections.servers()
        return [server for server in servers if self._floors.get(server, 0) < floor]

    async def perform(self) -> None:
        """Sync the snapshots that exist now. UNAVAILABLE: a chunkserver does not answer."""
        await self._chunks.wait_settled()
        floor = self._state.tables.history.floor
        outcomes = await self._connections.call_all(
            self._behind(), SyncAllChunks(), SYNC_TIMEOUT_MS
        )
        for server, outcome in outcomes.items():
            if isinstance(outcome, TideError):
                detail = f"chunkserver {server:016x} has not synced the snapshot: {outcome}"
                raise TideError(Code.UNAVAILABLE, detail)
            self._floors[server] = max(floor, self._floors.get(server, 0))
