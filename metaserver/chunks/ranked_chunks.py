"""Chunks with work to be done, by urgency, and which of them to try next. Pure.

A chunk that cannot be worked on now is not tried again until something has changed that matters to
all: ``try_all_again``.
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
        """How many have this rank."""
        return len(self._chunks.get(rank, ()))

    def put(self, handle: int, rank: int) -> None:
        """Work on this chunk."""
        self.discard(handle)
        self._chunks.setdefault(rank, HandleSet()).add(handle)
        self._untried.setdefault(rank, HandleSet()).add(handle)

    def discard(self, handle: int) -> None:
        """Nothing is to be done about it any more."""
        for chunks in self._chunks.values():
            chunks.discard(handle)
        self.tried(handle)

    def next(self, ranks: range) -> int:
        """The chunk to try next, of one of these ranks; 0: none."""
        for rank in sorted(self._untried):
            if rank in ranks and (handle := self._untried[rank].first()):
                return handle
        return 0

    def tried(self, handle: int) -> None:
        """It is being worked on, or that is not possible."""
        for chunks in self._untried.values():
            chunks.discard(handle)

    def try_again(self, handle: int) -> None:
        """The work has failed."""
        for rank, chunks in self._chunks.items():
            if handle in chunks:
                self._untried[rank].add(handle)

    def try_all_again(self) -> None:
        """What was not possible may be so by now."""
        for rank, chunks in self._chunks.items():
            self._untried[rank].update(chunks)
