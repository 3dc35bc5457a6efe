"""FetchAhead: copies a chunk while it is writable, and completes the copy once writes are blocked.

Writers thus wait only for the blocks that changed meanwhile, not for the whole chunk. The block
checksums identify those blocks.
"""

import logging
from array import array
from collections.abc import Sequence

import trio

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.errors import TideError
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.limits import CHUNK_BYTES, KIB, MIB
from ...fs.messages.chunk import GetBlockSums, ReadChunk
from ...fs.messages.locations import ServerAddress
from ..disks.stores import Stores
from ..storage.staged_chunk import StagedChunk
from .peers import PeerPool

AHEAD_PIECE_BYTES = 256 * KIB
"""Small enough that a piece does not delay other requests noticeably."""
SYNC_BYTES = 4 * MIB
RETENTION_S = 60
"""A copy that is not completed within this time is discarded."""
NO_VERSION = ChunkVersion(0)

log = logging.getLogger(__name__)


class FetchedAhead:
    """The prefetched copies that await completion."""

    def __init__(self, store: Stores, peers: PeerPool, tasks: trio.Nursery) -> None:
        self._store = store
        self._peers = peers
        self._tasks = tasks
        self._copies: dict[int, StagedChunk] = {}

    async def fetch(
        self, handle: ChunkHandle, sources: Sequence[ServerAddress], bytes_per_s: int
    ) -> None:
        """Fetch the current data of a chunk from the first source."""
        self._drop(handle, self._copies.get(handle))
        copy = self._store.stage(handle, NO_VERSION)
        try:
            await self._fill(copy, handle, sources[0], bytes_per_s)
        except BaseException:
            copy.close()
            raise
        self._copies[handle] = copy
        self._tasks.start_soon(self._drop_later, handle, copy)

    async def _fill(
        self, copy: StagedChunk, handle: ChunkHandle, source: ServerAddress, bytes_per_s: int
    ) -> None:
        began = trio.current_time()
        for offset in range(0, CHUNK_BYTES, AHEAD_PIECE_BYTES):
            request = ReadChunk(handle, NO_VERSION, offset, AHEAD_PIECE_BYTES)
            reply, data = await self._peers.exchange(source, request)
            copy.add(data)
            copy.lost = max(copy.lost, reply.lost)
            if len(data) < AHEAD_PIECE_BYTES:
                break
            if (offset + AHEAD_PIECE_BYTES) % SYNC_BYTES == 0:
                await copy.sync()  # in small steps, because other requests sync this disk too
            await trio.sleep_until(began + (offset + AHEAD_PIECE_BYTES) / bytes_per_s)
        await copy.sync()

    async def complete(
        self, handle: ChunkHandle, version: ChunkVersion, sources: Sequence[ServerAddress]
    ) -> bool:
        """Turn the prefetched copy into a replica at ``version``, which must not be writable.
        Return False if there is no such copy, or if it could not be completed."""
        copy = self._copies.pop(handle, None)
        if copy is None or not sources:
            return False
        try:
            await self._update(copy, handle, version, sources[0])
            await copy.commit(version)
        except TideError as error:
            log.info("chunk %016x must be copied again: %s", handle, error)
            return False
        finally:
            copy.close()
        return True

    async def _update(
        self, copy: StagedChunk, handle: ChunkHandle, version: ChunkVersion, source: ServerAddress
    ) -> None:
        reply, payload = await self._peers.exchange(source, GetBlockSums(handle, version))
        sums = array("Q")
        sums.frombytes(payload)
        copy.lost = max(copy.lost, reply.lost)
        for block in copy.resize(reply.length, sums):
            request = ReadChunk(handle, version, block * BLOCK_BYTES, BLOCK_BYTES)
            _, data = await self._peers.exchange(source, request)
            copy.replace(block, data)

    async def _drop_later(self, handle: int, copy: StagedChunk) -> None:
        await trio.sleep(RETENTION_S)
        self._drop(handle, copy)

    def _drop(self, handle: int, copy: StagedChunk | None) -> None:
        if copy is not None and self._copies.get(handle) is copy:
            del self._copies[handle]
            copy.close()
