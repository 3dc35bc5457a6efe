"""Tracks the pending truncations of files that have since grown past the truncation point.

A file reads zeros in that range, because the next grant applies the truncation first. A snapshot
cannot rely on that: its chunks never change, and it records no pending truncations. So they are
applied before the snapshot is created.
"""

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES
from ..state.machine import State
from ..state.records import ChunkRecord
from ..state.tables.chunks import NO_CUT
from .write_grants import Grants

CHUNKS_PER_SLICE = 100
"""The number of chunks to process before yielding to other tasks."""


class PendingTruncations:
    """The pending truncations that one leader knows."""

    def __init__(self, state: State, grants: Grants) -> None:
        self.all_examined = trio.Event()
        """Set once every chunk has been examined in this term."""
        self._state = state
        self._grants = grants
        self._suspects: set[int] = set()

    def examine(self, handle: int, chunk: ChunkRecord | None) -> None:
        """Update the entry of a chunk that has changed, or whose file has grown."""
        if chunk is None or chunk.cut == NO_CUT:
            self._suspects.discard(handle)
        else:
            self._suspects.add(handle)

    async def apply(self, volume: int) -> None:
        """Apply the pending truncations in a volume. Raises UNAVAILABLE or NO_SPACE if a chunk
        cannot be written."""
        await self.all_examined.wait()
        for count, handle in enumerate(sorted(self._suspects), start=1):
            chunk = self._state.chunk(handle)
            if chunk is None or not self._hides_bytes(handle, chunk):
                self._suspects.discard(handle)
            elif chunk.volume == volume and not self._state.has_no_name(chunk.inode):
                await self._apply_one(handle, chunk)
            if count % CHUNKS_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()

    def _hides_bytes(self, handle: int, chunk: ChunkRecord) -> bool:
        cut, file = (
            self._state.pending_truncation_of(handle),
            self._state.tables.inodes.get(chunk.inode),
        )
        return cut != NO_CUT and file is not None and file.size > chunk.index * CHUNK_BYTES + cut

    async def _apply_one(self, handle: int, chunk: ChunkRecord) -> None:
        if self._grants.is_lost(handle):
            return  # a grant would recreate the chunk and hide the loss
        try:
            await self._grants.obtain(handle)
        except TideError as error:
            if error.code is not Code.LAYOUT_CHANGED:  # otherwise the chunk has left its file
                why = f"inode {chunk.inode} must be truncated on its replicas before a snapshot"
                raise error.copy(f"{why}: {error.detail}") from None
