"""Which copies of chunks to move, and where to. Pure.

A copy is moved off a server that is to be emptied, out of a failure domain or a host that has
another copy while there are more of them, and from a full server to an emptier one. No move brings
copies closer together.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from .domains import spread_of
from .garbage_collection import most_superfluous
from .locations import Chunkserver
from .placement import Candidate, place

USE_DIFFERENCE = 0.05
"""Servers whose use differs by less than this part of their space are left as they are."""


class Move(NamedTuple):
    """Copy a chunk to ``target``, then delete it on ``source``."""

    handle: int
    source: int
    target: int


def rank_of(holders: Sequence[Chunkserver]) -> int | None:
    """How urgently a copy should be moved. 0: a server with one is to be emptied; else the number
    of domains, which is fewer than the copies; None: they are well where they are."""
    if any(holder.draining for holder in holders):
        return 0
    domains = spread_of(holder.site for holder in holders).domains
    return domains if domains < len(holders) else None


def host_rank_of(holders: Sequence[Chunkserver]) -> int | None:
    """The number of hosts, if it is lower than the number of replicas; otherwise None."""
    hosts = len({holder.place.host for holder in holders})
    return hosts if hosts < len(holders) else None


def move_apart(
    handle: int,
    holders: Sequence[Chunkserver],
    candidates: Sequence[Candidate],
    below: Callable[[int], int],
) -> Move | None:
    """The move for a chunk with a rank; None: there is no better place now."""
    first = most_superfluous(holders, holders)
    sources = [first] if first.draining else sorted(holders, key=lambda one: one is not first)
    moves = (_move_from(source, handle, holders, candidates, below) for source in sources)
    return next(filter(None, moves), None)


def _move_from(
    source: Chunkserver,
    handle: int,
    holders: Sequence[Chunkserver],
    candidates: Sequence[Candidate],
    below: Callable[[int], int],
) -> Move | None:
    others = [holder.site for holder in holders if holder is not source]
    there = {holder.server for holder in holders}
    free = [candidate for candidate in candidates if candidate.server not in there]
    chosen = place(free, 1, below, beside=others)
    if not chosen:
        return None
    site = next(candidate.site for candidate in free if candidate.server == chosen[0])
    before = spread_of(holder.site for holder in holders)
    if not source.draining and spread_of([*others, site]) <= before:
        return None
    return Move(handle, source.server, chosen[0])


def uneven_pairs(servers: Sequence[Chunkserver]) -> Iterator[tuple[Chunkserver, Chunkserver]]:
    """Servers between which chunks should be moved, (from, to), the most different ones first."""
    found = [
        (full, empty)
        for full in servers
        for empty in servers
        if full.use - empty.use >= USE_DIFFERENCE
    ]
    yield from sorted(found, key=lambda pair: pair[1].use - pair[0].use)


def levels(
    length: int, holders: Sequence[Chunkserver], source: Chunkserver, target: Chunkserver
) -> bool:
    """Whether moving a chunk of this length makes the use of two servers more equal, and keeps the
    copies as far apart as they are."""
    if source not in holders or target in holders or not source.total_bytes:
        return False
    after = source.use - length / source.total_bytes
    if after < target.use + length / target.total_bytes:
        return False
    others = [holder.site for holder in holders if holder is not source]
    return spread_of([*others, target.site]) >= spread_of([*others, source.site])
