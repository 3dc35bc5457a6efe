"""Tracks unstable writes (RFC 1813 section 3.3.7): pushed data that is not yet synced. Pure."""

from typing import NamedTuple

from ...fs.limits import CHUNK_BYTES
from ...fs.messages.locations import ChunkLocation
from ..cache.intervals import IntervalSet, Range


class UnsyncedChunk(NamedTuple):
    """A chunk with unsynced data. ``since`` is the oldest version at which this client wrote any of
    it; 0 if other clients wrote it or the writes were not tracked."""

    location: ChunkLocation
    since: int

    def at(self, location: ChunkLocation) -> "UnsyncedChunk":
        """The same unsynced data, at another version or on other replicas."""
        return UnsyncedChunk(location, self.since)


class Unsynced:
    """The chunks of a file that need a sync. ``ranges`` has the data that this client wrote, which
    must be rewritten if all replicas lose power before the sync."""

    __slots__ = ("chunks", "ranges", "retained")

    def __init__(self) -> None:
        self.chunks: dict[int, UnsyncedChunk] = {}
        self.ranges = IntervalSet()
        self.retained: list[tuple[int, memoryview]] = []
        """The (offset, data) of unsynced writes that an invalidation has removed from the cache."""

    def __bool__(self) -> bool:
        return bool(self.chunks)

    def note(self, location: ChunkLocation, start: int, end: int) -> None:
        """Record that this client has written a range of the file to a chunk."""
        known = self.chunks.get(location.index)
        if known is None or known.location.handle != location.handle or not known.since:
            known = UnsyncedChunk(location, location.version)
        self.chunks[location.index] = known.at(location)
        self.ranges.add(start, end)

    def release(self, start: int, end: int) -> None:
        """Drop a range from the retained data, because it is synced or replaced."""
        self.retained = [
            piece
            for at, data in self.retained
            for piece in (
                (at, data[: max(0, start - at)]),
                (max(at, end), data[max(0, end - at) :]),
            )
            if piece[1]
        ]

    def inherit(self, chunks: list[UnsyncedChunk], ranges: list[Range]) -> None:
        """Adopt the unsynced writes of a predecessor."""
        self.chunks = {chunk.location.index: chunk for chunk in chunks}
        self.ranges = IntervalSet(ranges)

    def note_all(self, location: ChunkLocation) -> None:
        """Record that any client may have written to this chunk."""
        self.chunks.setdefault(location.index, UnsyncedChunk(location, 0))

    def ranges_of(self, index: int) -> list[Range]:
        """The unsynced ranges that this client wrote to a chunk."""
        return self.ranges.within(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES)

    def take_ranges(self, index: int) -> list[Range]:
        """Remove and return a chunk's unsynced ranges, to sync them. Later writes are tracked
        anew."""
        taken = self.ranges_of(index)
        self.ranges.remove(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES)
        return taken

    def put_back(self, chunk: UnsyncedChunk, ranges: list[Range]) -> None:
        """Restore a chunk and its ranges after its sync failed."""
        newer = self.chunks.get(chunk.location.index)
        if newer is None:
            self.chunks[chunk.location.index] = chunk
        elif newer.location.handle == chunk.location.handle:
            since = min(chunk.since or newer.since, newer.since or chunk.since)
            self.chunks[chunk.location.index] = UnsyncedChunk(newer.location, since)
        for start, end in ranges:
            self.ranges.add(start, end)

    def forget(self, index: int) -> None:
        """Stop tracking a chunk that was removed from the file."""
        self.chunks.pop(index, None)
        self.take_ranges(index)

    def drop(self, start: int, end: int) -> None:
        """Stop tracking a range that was removed from the file, and the chunks within it."""
        self.ranges.remove(start, end)
        first, stop = -(-start // CHUNK_BYTES), end // CHUNK_BYTES
        for index in [index for index in self.chunks if first <= index < stop]:
            del self.chunks[index]
