"""The chunks that have too few copies, and which of them to copy next. Pure.

Those with the fewest copies come first (GFS section 4.3).
"""

from .ranked_chunks import RankedChunks
from .rereplication import UnderReplicated


class LackingChunks:
    """Under-replicated chunks, by the number of good copies that are up."""

    def __init__(self) -> None:
        self._chunks = RankedChunks()
        self.nowhere: dict[int, int] = {}
        """Chunks without any copy, up or down, good or bad; each with its inode."""
        self.nowhere_changes = 0
        self.tried = self._chunks.tried
        """Copies of a chunk are being made, or cannot be made."""
        self.try_again = self._chunks.try_again
        """Making a copy has failed."""
        self.try_all_again = self._chunks.try_all_again
        """There may be other servers to copy to, or less to wait for."""

    def __len__(self) -> int:
        return len(self._chunks)

    @property
    def without_any(self) -> int:
        """How many have no good copy that is up."""
        return self._chunks.count(0)

    def put(self, need: UnderReplicated, inode: int) -> None:
        """The chunk has too few copies."""
        self.discard(need.handle)
        self._chunks.put(need.handle, need.copies)
        if not (need.copies or need.useless or need.holders):
            self.nowhere[need.handle] = inode
            self.nowhere_changes += 1

    def discard(self, handle: int) -> None:
        """The chunk has enough copies, or is gone."""
        self._chunks.discard(handle)
        if self.nowhere.pop(handle, None) is not None:
            self.nowhere_changes += 1

    def next(self, servers: int) -> int:
        """The chunk to try next, 0: none. ``servers``: so many are up. A chunk that has a good copy
        on each of them cannot get another one."""
        return self._chunks.next(range(1, servers))
