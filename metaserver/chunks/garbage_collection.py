"""Which replicas are garbage: chunks that no file has, and copies of no use (GFS section 4.4).

The chunks of a deleted file are deleted at once (``chunk_manager.py``). This finds what was left,
and ``maintenance.py`` has it deleted.

Pure: it is given what is known, and returns what to delete.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from ..state.records import ChunkRecord
from .domains import Spread, spread_of
from .locations import Chunkserver, Chunkservers


class ChunkView(NamedTuple):
    """What the leader knows of chunks, as far as it matters here."""

    servers: Chunkservers
    chunk: Callable[[int], ChunkRecord | None]
    is_reserved: Callable[[int], bool]
    granted: Callable[[int], Collection[int]]
    """The servers on which a chunk may be written at the moment."""
    wanted: Callable[[ChunkRecord], int]
    """How many copies a chunk should have."""


class Garbage(NamedTuple):
    """A replica that may be deleted, if its version is no higher by then."""

    handle: int
    version_max: int


class GarbageCollector:
    """Remembers since when a replica belongs to no chunk: it is deleted after a grace period."""

    def __init__(self, grace_ns: int) -> None:
        self._grace_ns = grace_ns
        self._unknown_since_ns: dict[tuple[int, int], int] = {}

    def garbage_on(
        self, server: Chunkserver, handles: Iterable[int], view: ChunkView, now_ns: int
    ) -> list[Garbage]:
        """The replicas of ``handles`` that a server may delete now."""
        found: list[Garbage] = []
        for handle in handles:
            replica = server.replicas.get(handle)
            if replica is None:
                continue
            record = view.chunk(handle)
            place = server.server, handle
            if record is None and not view.is_reserved(handle):
                since_ns = self._unknown_since_ns.setdefault(place, now_ns)
                is_garbage = now_ns - since_ns >= self._grace_ns
            else:
                self._unknown_since_ns.pop(place, None)
                is_garbage = record is not None and _is_surplus(server, handle, record, view)
            if is_garbage:
                found.append(Garbage(handle, replica.version))
        return found

    def deleted(self, server: int, handle: int) -> None:
        """The replica is deleted."""
        self._unknown_since_ns.pop((server, handle), None)


def _is_surplus(server: Chunkserver, handle: int, record: ChunkRecord, view: ChunkView) -> bool:
    """Whether there are enough copies without this one.

    Then a copy that is stale, damaged or unclean is deleted; before, re-replication decides about
    it. Of surplus good copies one is deleted at a time: ``most_superfluous``.
    """
    good, wanted = view.servers.whole(handle, record.version), view.wanted(record)
    if server not in good:
        return len(good) >= wanted
    granted = view.granted(handle)
    idle = [holder for holder in good if holder.server not in granted]
    if len(good) <= wanted or server not in idle:
        return False
    return server is most_superfluous(good, idle)


def most_superfluous(holders: Sequence[Chunkserver], idle: Sequence[Chunkserver]) -> Chunkserver:
    """Which of the ``idle`` holders should lose its copy: one that is to be emptied; else the one
    without which the others are farthest apart; else the fullest."""

    def rank(holder: Chunkserver) -> tuple[bool, Spread, float, int]:
        others = [other.site for other in holders if other is not holder]
        return holder.draining, spread_of(others), holder.use, -holder.server

    return max(idle, key=rank)
