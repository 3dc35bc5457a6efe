"""Applies a write(2) once, although no write lease excludes other clients (mode ``uncached``).

The write begins with a new layout, which states the size of the file. Data below that size is
visible as soon as the replicas have it, and others may overwrite or truncate it, so it is never
sent again. A truncation that the client notices is concurrent with the write, and so can be ordered
after it. Data past that size is invisible until its Commit, and is resent as in any other mode.

If a request fails, the next grant makes the replicas identical. Their receipts then state whether
they have the data. If all receipts are in doubt, the write fails.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.messages.locations import ChunkLocation
from ...fs.quick_lock import QuickLock
from ..cache.intervals import IntervalSet, Range
from ..servers.chunks.client import ChunkClient
from .dirty_ranges import Unsynced
from .layout import Slot


class _Request(NamedTuple):
    identity: int
    session: int
    slot: Slot
    visible: list[Range]


class WriteOnce:
    """The progress of one write(2)."""

    def __init__(self, chunks: ChunkClient, unsynced: Unsynced) -> None:
        self._chunks = chunks
        self._unsynced = unsynced
        self.turns: defaultdict[int, QuickLock] = defaultdict(QuickLock)
        """One request at a time for each chunk, because a replica retains only the last receipt."""
        self.unanswered: dict[int, _Request] = {}
        self.applied = IntervalSet()
        """The ranges that must not be sent again."""
        self.size = 0
        """The size of the file when a part was applied. A smaller size proves a truncation."""
        self.needs_commit = False
        """Whether applied data has left the cache without a Commit."""

    async def begin(self, slot: Slot, ranges: Sequence[Range], session: int) -> int:
        """Return the identity for a request; 0: it needs none. Raises LAYOUT_CHANGED if the last
        request for the chunk turns out to be applied, so that the flush begins again."""
        location = slot.location
        last = self.unanswered.get(location.index)
        if last and not last.slot.is_same(slot) and await self._was_applied(last, location):
            for start, end in last.visible:
                self._unsynced.note(last.slot.location, start, end)
            self.confirm(location.index)
            raise TideError(Code.LAYOUT_CHANGED, f"chunk {location.handle:x} has the data")
        self.unanswered.pop(location.index, None)
        visible = IntervalSet(ranges).within(0, slot.visible_end)
        if not visible:
            return 0
        self._chunks.sequence += 1
        self.unanswered[location.index] = _Request(self._chunks.sequence, session, slot, visible)
        return self._chunks.sequence

    def confirm(self, index: int) -> None:
        """Record that the last request for a chunk was applied, or that the chunk was removed."""
        if (last := self.unanswered.pop(index, None)) is not None:
            self.size = max(self.size, last.slot.visible_end)
            for start, end in last.visible:
                self.applied.add(start, end)

    async def _was_applied(self, last: _Request, location: ChunkLocation) -> bool:
        before = last.slot.location
        if location.fresh:  # the chunk was removed, or was lost and is created again
            return location.handle != before.handle
        if location.handle != before.handle:  # it was replaced, or copied for a snapshot
            with suppress(TideError):
                if all(await self._chunks.have_applied(before, last.identity, last.session)):
                    return True
        answers = await self._chunks.have_applied(location, last.identity, last.session)
        if set(answers) == {None}:
            detail = f"a write to chunk {location.handle:x} was interrupted on every replica"
            raise TideError(Code.DEVICE_ERROR, detail)
        return any(answers)
