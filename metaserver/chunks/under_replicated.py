"""The queue of under-replicated chunks. Pure.

The chunks with the fewest replicas are copied first (GFS section 4.3).
"""

from .ranked_chunks import RankedChunks
from .rereplication import UnderReplicated


class UnderReplicatedChunks:
    """Under-replicated chunks, ranked by their number of good replicas on servers that are up."""

    def __init__(self) -> None:
        self._chunks = RankedChunks()
        self.without_replicas: dict[int, int] = {}
        """The inode of each chunk that has no replica at all, in any condition or on any server."""
        self.without_replicas_changes = 0
        self.tried = self._chunks.tried
        """Skip a chunk because it is being copied or cannot be copied."""
        self.try_again = self._chunks.try_again
        """Requeue a chunk whose copy has failed."""
        self.try_all_again = self._chunks.try_all_again
        """Requeue all chunks, because new targets may exist or a wait for a server may have
        ended."""

    def __len__(self) -> int:
        return len(self._chunks)

    @property
    def unavailable(self) -> int:
        """The number of chunks without a good replica on a server that is up."""
        return self._chunks.count(0)

    def put(self, need: UnderReplicated, inode: int) -> None:
        """Add or update an under-replicated chunk."""
        self.discard(need.handle)
        self._chunks.put(need.handle, need.available)
        if not (need.available or need.unusable or need.holders):
            self.without_replicas[need.handle] = inode
            self.without_replicas_changes += 1

    def discard(self, handle: int) -> None:
        """Remove a chunk that has enough replicas or is deleted."""
        self._chunks.discard(handle)
        if self.without_replicas.pop(handle, None) is not None:
            self.without_replicas_changes += 1

    def next(self, servers: int) -> int:
        """The chunk to try next, or 0. ``servers`` is the number of servers that are up: a chunk
        with a good replica on each of them is skipped."""
        return self._chunks.next(range(1, servers))
