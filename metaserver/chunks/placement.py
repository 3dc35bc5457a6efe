"""Where a new copy of a chunk goes: at random, weighted by free space, in distinct failure domains
and on distinct hosts.

At random, so that clients that ask at the same moment do not all fill the emptiest server (GFS
section 4.2: equal use, few recent creations on each server).

Which replica takes a write first is part of its grant (``write_grants.py``).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from ...fs.limits import CHUNK_BYTES
from .domains import Site, Spread, spread_of

SPACE_PARTS = 20
"""A disk takes new chunks while one part in so many of it is free, or one chunk."""


class Candidate(NamedTuple):
    """A server that is up."""

    server: int
    host: str
    total_bytes: int
    free_bytes: int
    domain: str = ""

    @property
    def site(self) -> Site:
        return Site(self.domain, self.host)

    @property
    def has_space(self) -> bool:
        return self.free_bytes >= max(1, min(CHUNK_BYTES, self.total_bytes // SPACE_PARTS))


def place(
    candidates: Sequence[Candidate],
    wanted: int,
    below: Callable[[int], int],
    *,
    beside: Iterable[Site] = (),
) -> list[int]:
    """Up to ``wanted`` servers with room, drawn by free space, apart from each other and from the
    copies ``beside`` them as far as possible.

    ``below(n)`` gives a number from 0 to n - 1. Fewer come back when there are not enough.
    """
    left = sorted(candidate for candidate in candidates if candidate.has_space)
    used = list(beside)
    chosen: list[int] = []
    while left and len(chosen) < wanted:
        drawn = _draw(_farthest(left, used), below)
        left.remove(drawn)
        used.append(drawn.site)
        chosen.append(drawn.server)
    return chosen


def _farthest(candidates: Sequence[Candidate], used: Sequence[Site]) -> list[Candidate]:
    """Those that separate the copies best."""
    spreads: dict[Site, Spread] = {}
    for site in {candidate.site for candidate in candidates}:
        spreads[site] = spread_of([*used, site])
    best = max(spreads.values())
    return [candidate for candidate in candidates if spreads[candidate.site] == best]


def _draw(candidates: Sequence[Candidate], below: Callable[[int], int]) -> Candidate:
    """One of them, with a probability in proportion to its free space."""
    ticket = below(sum(candidate.free_bytes for candidate in candidates))
    for candidate in candidates:
        ticket -= candidate.free_bytes
        if ticket < 0:
            return candidate
    raise AssertionError("the tickets are as many as the bytes")
