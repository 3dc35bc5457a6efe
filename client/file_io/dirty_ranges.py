"""Tracks the changed ranges of a file through the stages of write-back. Does no I/O.

    dirty -> pushing -> pushed -> committing -> (removed)

``dirty``: only in this cache. ``pushing``: being sent to the chunkservers. ``pushed``: on every
replica, but not committed. ``committing``: in the Commit that is in flight. A byte that is
rewritten meanwhile is also ``dirty``, so no later step of the old write can lose the new one. Data
in all four stages is *pinned* in the cache, since it may have to be written again.

Until it is synced, pushed data is also tracked as an unstable write (RFC 1813 section 3.3.7).
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from ...fs.limits import CHUNK_BYTES, FRAME_PAYLOAD_MAX_BYTES, JOURNAL_SYNC_MAX_BYTES
from ...fs.messages.locations import ChunkLocation
from ..cache.intervals import END_OF_FILE_MAX, IntervalSet, Range


class UnsyncedChunk(NamedTuple):
    """A chunk with unsynced data. ``since`` is the oldest version at which this client wrote any of
    it; 0 if other clients wrote it or the writes were not tracked."""

    location: ChunkLocation
    since: int

    def at(self, location: ChunkLocation) -> UnsyncedChunk:
        """The same unsynced data, at another version or on other replicas."""
        return UnsyncedChunk(location, self.since)


class Unsynced:
    """The chunks of a file that need a sync. ``ranges`` has the data that this client wrote, which
    must be rewritten if all replicas lose power before the sync."""

    __slots__ = ("chunks", "lost", "ranges", "retained", "was_resent")

    def __init__(self) -> None:
        self.chunks: dict[int, UnsyncedChunk] = {}
        self.ranges = IntervalSet()
        self.retained: list[tuple[int, memoryview]] = []
        """The (offset, data) of unsynced writes that an invalidation has removed from the cache."""
        self.lost: dict[int, str] = {}
        """The chunks whose unsynced data no replica has, each with the cause."""
        self.was_resent = False
        """Whether data was written again since the last Commit."""

    def __bool__(self) -> bool:
        return bool(self.chunks)

    def note(self, location: ChunkLocation, start: int, end: int) -> None:
        """Record that this client has written a range of the file to a chunk."""
        known = self.chunks.get(location.index)
        if known is None or known.location.handle != location.handle or not known.since:
            known = UnsyncedChunk(location, location.version)
        self.chunks[location.index] = known.at(location)
        self.ranges.add(start, end)

    def note_synced(self, location: ChunkLocation, ranges: Iterable[Range]) -> None:
        """Record a write that carried its own sync. Any other unsynced data of the chunk is now at
        this location too: a sync at an earlier one could fail forever."""
        known = self.chunks.get(location.index)
        if known is not None and known.location.handle == location.handle:
            self.chunks[location.index] = known.at(location)
        self.confirm(ranges)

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

    def export(self) -> tuple[list[UnsyncedChunk], list[Range]]:
        """The arguments of ``inherit``."""
        return list(self.chunks.values()), list(self.ranges)

    def inherit(self, chunks: list[UnsyncedChunk], ranges: list[Range]) -> None:
        """Replace the unsynced writes, as by those of a predecessor."""
        self.chunks = {chunk.location.index: chunk for chunk in chunks}
        self.ranges = IntervalSet(ranges)
        self.lost = {}

    def note_all(self, location: ChunkLocation) -> None:
        """Record that any client may have written to this chunk."""
        self.chunks.setdefault(location.index, UnsyncedChunk(location, 0))

    def are_all_at(self, location: ChunkLocation) -> bool:
        """Whether a synced write under this grant syncs everything. A replica reports the loss of
        earlier writes to such a write only if they were made at the same version."""
        only = UnsyncedChunk(location, location.version)
        return list(self.chunks.values()) == [only] and not (self.lost or self.was_resent)

    def synced_at(self, location: ChunkLocation) -> None:
        """Record that such a write has succeeded."""
        if self.are_all_at(location):
            self.forget(location.index)
            self.retained = []

    def confirm(self, ranges: Iterable[Range]) -> None:
        """Record that all replicas have synced these ranges, but not necessarily the others."""
        for start, end in ranges:
            self.ranges.remove(start, end)
            self.release(start, end)
            for index in range(start // CHUNK_BYTES, -(-end // CHUNK_BYTES)):
                chunk = self.chunks.get(index)
                if chunk and chunk.since and not (index in self.lost or self.ranges_of(index)):
                    del self.chunks[index]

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
        self.lost.pop(index, None)
        self.take_ranges(index)

    def drop(self, start: int, end: int) -> None:
        """Stop tracking a range that was removed from the file, and the chunks within it."""
        self.ranges.remove(start, end)
        first = -(-start // CHUNK_BYTES)
        stop = end // CHUNK_BYTES
        for index in [index for index in self.chunks if first <= index < stop]:
            self.forget(index)


WRITE_RANGES_MAX = 256
WRITE_SCATTERED_MAX_BYTES = 1 << 20
"""The maximum numbers of ranges and bytes in one scattered write. The limits allow more writes to
be in flight at once."""


class Account:
    """The number of changed bytes in the whole mount."""

    __slots__ = ("bytes",)

    def __init__(self) -> None:
        self.bytes = 0


class Changes:
    """The four range sets of one file. ``redone`` counts how often pushed data became dirty
    again."""

    __slots__ = ("_account", "committing", "dirty", "pushed", "pushing", "redone")

    def __init__(self, account: Account) -> None:
        self._account = account
        self.dirty = IntervalSet()
        self.pushing = IntervalSet()
        self.pushed = IntervalSet()
        self.committing = IntervalSet()
        self.redone = 0

    def __bool__(self) -> bool:
        # Called for every stat, so it avoids a method call per set.
        return self.dirty.bytes + self.pushing.bytes + self.pushed.bytes + self.committing.bytes > 0

    @property
    def bytes(self) -> int:
        """The number of changed bytes. A byte that was rewritten counts twice."""
        return self.dirty.bytes + self.pushing.bytes + self.pushed.bytes + self.committing.bytes

    @property
    def end(self) -> int:
        """The offset after the last changed byte: the file is at least that long."""
        return max(ranges.end for ranges in self._sets()) if self else 0

    def pinned(self, start: int, end: int) -> bool:
        """Whether the range contains a changed byte."""
        return bool(self) and any(ranges.intersects(start, end) for ranges in self._sets())

    def pinned_ranges(self, start: int = 0, end: int = END_OF_FILE_MAX) -> IntervalSet:
        """The changed bytes of a range."""
        return IntervalSet(piece for ranges in self._sets() for piece in ranges.within(start, end))

    def only_committing(self, start: int, end: int) -> list[Range]:
        """The parts of a range that are in the Commit in flight, and were not written again."""
        ranges = IntervalSet(self.committing.within(start, end))
        for later in (self.dirty, self.pushing, self.pushed):
            for begin, stop in later.within(start, end):
                ranges.remove(begin, stop)
        return list(ranges)

    def write(self, start: int, end: int) -> None:
        """Record that an application has written a range."""
        self._account.bytes += self.dirty.add(start, end)

    def take(self, start: int, end: int) -> None:
        """Move a dirty range to ``pushing``. No part of it may be in flight already, because two
        concurrent writes of a byte can arrive in either order."""
        taken = self.dirty.remove(start, end)
        new = self.pushing.add(start, end)
        assert taken == new == end - start

    def arrived(self, start: int, end: int) -> None:
        """Record that a range is on all replicas."""
        self._account.bytes -= self.pushing.remove(start, end)
        self._account.bytes += self.pushed.add(start, end)

    def failed(self, start: int, end: int) -> None:
        """Mark a range dirty again after its push failed."""
        self._account.bytes -= self.pushing.remove(start, end)
        self._account.bytes += self.dirty.add(start, end)

    def redo(self, start: int, end: int) -> None:
        """Mark uncommitted data dirty again, since its chunk may have lost it."""
        for ranges in (self.pushed, self.committing):
            for begin, stop in ranges.within(start, end):
                self._account.bytes -= ranges.remove(begin, stop)
                self._account.bytes += self.dirty.add(begin, stop)
                self.redone += 1

    def begin_commit(self) -> None:
        assert not self.committing
        self.committing, self.pushed = self.pushed, self.committing

    def commit_done(self) -> None:
        self._account.bytes -= self.committing.bytes
        self.committing.clear()

    def commit_failed(self) -> None:
        """Move the ranges of a failed Commit back to ``pushed``, for the next Commit."""
        for start, end in self.committing:
            self._account.bytes += self.pushed.add(start, end)
        self.commit_done()

    def drop(self, start: int, end: int = END_OF_FILE_MAX) -> None:
        """Stop tracking a range that was truncated, or replaced by data from a server."""
        for ranges in self._sets():
            self._account.bytes -= ranges.remove(start, end)

    def _sets(self) -> tuple[IntervalSet, IntervalSet, IntervalSet, IntervalSet]:
        return self.dirty, self.pushing, self.pushed, self.committing


def write_batches(ranges: Iterable[Range]) -> Iterator[list[Range]]:
    """Group ranges into write requests. Each request is for one chunk, and small scattered ranges
    share a request."""
    batch: list[Range] = []
    left_bytes = 0
    for piece in chain.from_iterable(split_range(start, end) for start, end in ranges):
        left_bytes -= piece[1] - piece[0]
        is_same = batch and batch[0][0] // CHUNK_BYTES == piece[0] // CHUNK_BYTES
        if not is_same or left_bytes < 0 or len(batch) == WRITE_RANGES_MAX:
            if batch:
                yield batch
            batch = []
            left_bytes = WRITE_SCATTERED_MAX_BYTES - (piece[1] - piece[0])
        batch.append(piece)
    if batch:
        yield batch


def only_batch(ranges: IntervalSet) -> list[Range]:
    """The ranges, if they are small and fit in one write request; otherwise an empty list."""
    batch = ranges.listed(WRITE_RANGES_MAX) if ranges.bytes <= JOURNAL_SYNC_MAX_BYTES else []
    is_one = batch and batch[0][0] // CHUNK_BYTES == (batch[-1][1] - 1) // CHUNK_BYTES
    return batch if is_one else []


def write_offsets(batch: Sequence[Range]) -> tuple[int, list[tuple[int, int]]]:
    """The fields ``offset`` and ``also`` of the write request for a batch."""
    offset = batch[0][0] % CHUNK_BYTES
    if len(batch) == 1:
        return offset, []
    return offset, [(start % CHUNK_BYTES, end - start) for start, end in batch[1:]]


def split_range(start: int, end: int) -> Iterator[Range]:
    """Split a range at chunk boundaries and at the maximum payload of a frame."""
    while start < end:
        limit = min((start // CHUNK_BYTES + 1) * CHUNK_BYTES, start + FRAME_PAYLOAD_MAX_BYTES)
        stop = min(end, limit)
        yield start, stop
        start = stop
