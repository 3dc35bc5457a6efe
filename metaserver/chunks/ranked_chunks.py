"""A priority queue of chunks that need work. Pure.

A chunk that cannot be processed now is skipped until a change that affects all chunks leads to
``try_all_again``.
"""

from .handle_sets import HandleSet


class RankedChunks:
    """Chunks by rank; the lowest rank is the most urgent."""

    def __init__(self) -> None:
        self._chunks: dict[int, HandleSet] = {}
        self._untried: dict[int, HandleSet] = {}

    def __len__(self) -> int:
        return sum(map(len, self._chunks.values()))

    def count(self, rank: int) -> int:
        """The number of chunks with this rank."""
        return len(self._chunks.get(rank, ()))

    def put(self, handle: int, rank: int) -> None:
        """Add a chunk, or change its rank."""
        self.discard(handle)
        self._chunks.setdefault(rank, HandleSet()).add(handle)
        self._untried.setdefault(rank, HandleSet()).add(handle)

    def discard(self, handle: int) -> None:
        """Remove a chunk that needs no more work."""
        for chunks in self._chunks.values():
            chunks.discard(handle)
        self.tried(handle)

    def next(self, ranks: range) -> int:
        """The next untried chunk with one of these ranks, or 0."""
        for rank in sorted(self._untried):
            if rank in ranks and (handle := self._untried[rank].first()):
                return handle
        return 0

    def tried(self, handle: int) -> None:
        """Skip a chunk because its work is in progress or impossible."""
        for chunks in self._untried.values():
            chunks.discard(handle)

    def try_again(self, handle: int) -> None:
        """Requeue a chunk whose work has failed."""
        for rank, chunks in self._chunks.items():
            if handle in chunks:
                self._untried[rank].add(handle)

    def try_all_again(self) -> None:
        """Requeue all skipped chunks, because their work may have become possible."""
        for rank, chunks in self._chunks.items():
            self._untried[rank].update(chunks)
