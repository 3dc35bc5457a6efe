"""Chunks with bytes that were cut off, of files that have grown over them again.

A file reads zeros there, because the next grant drops these bytes first. A snapshot cannot wait for
that: its chunks are never changed, and it does not remember cuts. So they are carried out before it
is made.
"""

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES
from ..state.machine import State
from ..state.records import ChunkRecord
from ..state.tables.chunks import NO_CUT
from .write_grants import Grants

CHUNKS_PER_SLICE = 100
"""After so many, other tasks get their turn."""


class PendingCuts:
    """Those that one leader knows of."""

    def __init__(self, state: State, grants: Grants) -> None:
        self.all_examined = trio.Event()
        """Set when each chunk was examined once in this term."""
        self._state = state
        self._grants = grants
        self._suspects: set[int] = set()

    def examine(self, handle: int, chunk: ChunkRecord | None) -> None:
        """A chunk is like this now, or its file has grown."""
        if chunk is None or chunk.cut == NO_CUT:
            self._suspects.discard(handle)
        else:
            self._suspects.add(handle)

    async def carry_out(self, volume: int) -> None:
        """Those in a volume. UNAVAILABLE or NO_SPACE when a chunk cannot be written."""
        await self.all_examined.wait()
        for count, handle in enumerate(sorted(self._suspects), start=1):
            chunk = self._state.chunk(handle)
            if chunk is None or not self._hides_bytes(handle, chunk):
                self._suspects.discard(handle)
            elif chunk.volume == volume and not self._state.has_no_name(chunk.inode):
                await self._carry_out(handle, chunk)
            if count % CHUNKS_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()

    def _hides_bytes(self, handle: int, chunk: ChunkRecord) -> bool:
        cut, file = self._state.cut_of(handle), self._state.tables.inodes.get(chunk.inode)
        return cut != NO_CUT and file is not None and file.size > chunk.index * CHUNK_BYTES + cut

    async def _carry_out(self, handle: int, chunk: ChunkRecord) -> None:
        if self._grants.is_lost(handle):
            return  # a grant would make it anew, and nobody would hear of the loss
        try:
            await self._grants.obtain(handle)
        except TideError as error:
            if error.code is not Code.LAYOUT_CHANGED:  # else its file does not have it any more
                why = f"inode {chunk.inode} has bytes that must be dropped before a snapshot"
                raise TideError(error.code, f"{why}: {error.detail}") from None
