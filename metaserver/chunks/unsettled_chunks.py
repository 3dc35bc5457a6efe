"""Settles in the background the chunks whose replicas may differ.

These are the chunks in doubt, and those whose replicas are all unclean, as after a power loss of
all chunkservers. Each such replica has all synced data, but can have lost other writes.
"""

from contextlib import suppress
from itertools import islice

from ...fs.errors import TideError
from ..state.records import ChunkRecord
from .write_grants import Grants

CHUNKS_PER_PASS = 100


class UnsettledChunks:
    """The unsettled chunks that one leader knows."""

    def __init__(self, grants: Grants) -> None:
        self._grants = grants
        self._handles: dict[int, None] = {}

    def examine(self, handle: int, chunk: ChunkRecord) -> None:
        """Note a chunk that is in doubt or not fully replicated."""
        if self._grants.is_unsettled(handle, chunk):
            self._handles[handle] = None

    @property
    def is_busy(self) -> bool:
        """Whether ``settle`` has work. The replica of a server that is down would become stale,
        and may be the only clean one."""
        return bool(self._handles) and self._grants.have_all_reported()

    async def settle(self) -> None:
        """Settle some of the chunks. A chunk that fails goes to the end of the queue."""
        for handle in list(islice(self._handles, CHUNKS_PER_PASS)):
            if not self.is_busy:
                return
            self._handles[handle] = self._handles.pop(handle)
            with suppress(TideError):
                await self._grants.settle(handle)
                del self._handles[handle]
