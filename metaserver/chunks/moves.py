"""Decides which replicas to move, and their targets. Pure.

A replica is moved off a draining server; out of a failure domain or host that holds another
replica, if an unused one exists; and from a full server to an emptier one. No move reduces the
spread of the replicas.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from .domains import spread_of
from .garbage_collection import choose_surplus
from .locations import Chunkserver
from .placement import Candidate, place

UTILISATION_DIFFERENCE = 0.05
"""Servers whose utilisation differs by less than this fraction are not rebalanced."""


class Move(NamedTuple):
    """Copy a chunk to ``target``, then delete it on ``source``."""

    handle: int
    source: int
    target: int


def rank_of(holders: Sequence[Chunkserver]) -> int | None:
    """The urgency of a move: 0 if a holder is draining, otherwise the number of domains if it is
    lower than the number of replicas. None if the placement is good."""
    if any(holder.draining for holder in holders):
        return 0
    domains = spread_of(holder.site for holder in holders).domains
    return domains if domains < len(holders) else None


def host_rank_of(holders: Sequence[Chunkserver]) -> int | None:
    """The number of hosts, if it is lower than the number of replicas; otherwise None."""
    hosts = len({holder.address.host for holder in holders})
    return hosts if hosts < len(holders) else None


def move_apart(
    handle: int,
    holders: Sequence[Chunkserver],
    candidates: Sequence[Candidate],
    below: Callable[[int], int],
) -> Move | None:
    """Choose the move for a misplaced chunk; None if no better server is available now."""
    first = choose_surplus(holders, holders)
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
    existing = {holder.server for holder in holders}
    free = [candidate for candidate in candidates if candidate.server not in existing]
    chosen = place(free, 1, below, beside=others)
    if not chosen:
        return None
    site = next(candidate.site for candidate in free if candidate.server == chosen[0])
    before = spread_of(holder.site for holder in holders)
    if not source.draining and spread_of([*others, site]) <= before:
        return None
    return Move(handle, source.server, chosen[0])


def uneven_pairs(servers: Sequence[Chunkserver]) -> Iterator[tuple[Chunkserver, Chunkserver]]:
    """The (source, target) pairs to rebalance, the largest difference in utilisation first."""
    found = [
        (full, empty)
        for full in servers
        for empty in servers
        if full.utilisation - empty.utilisation >= UTILISATION_DIFFERENCE
    ]
    yield from sorted(found, key=lambda pair: pair[1].utilisation - pair[0].utilisation)


def improves_balance(
    length: int, holders: Sequence[Chunkserver], source: Chunkserver, target: Chunkserver
) -> bool:
    """Whether moving a chunk of this length brings the utilisation of two servers closer without
    reducing the spread of its replicas."""
    if source not in holders or target in holders or not source.total_bytes:
        return False
    after = source.utilisation - length / source.total_bytes
    if after < target.utilisation + length / target.total_bytes:
        return False
    others = [holder.site for holder in holders if holder is not source]
    return spread_of([*others, target.site]) >= spread_of([*others, source.site])
