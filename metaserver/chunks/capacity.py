"""Computes how much data fits on the chunkservers. Does no I/O.

The unit is the server, not the machine: placement prefers distinct machines, but puts two replicas
on one machine before it refuses a write.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from .locations import Chunkserver


class Capacity(NamedTuple):
    """In bytes of one replica."""

    total_bytes: int
    free_bytes: int


def replicated_bytes(sizes: Iterable[int], replicas: int) -> int:
    """How much data fits if each byte needs ``replicas`` of these servers: the largest x for which
    the sum of min(size, x) is at least ``replicas`` times x. A server cannot hold more than x, so
    each of the largest may take up one replica, and the others share the rest."""
    ascending = sorted(sizes)
    if len(ascending) < replicas:
        return 0
    return min(
        sum(ascending[: len(ascending) - large]) // (replicas - large) for large in range(replicas)
    )


def capacity(servers: Sequence[Chunkserver], replicas: int, replicas_min: int) -> Capacity:
    """What can be written to ``servers``, which may be down. Like a write, it makes do with as few
    as ``replicas_min`` replicas if the other servers are down or full, and then with draining
    servers."""
    needed = min(replicas, replicas_min)
    staying = [server for server in servers if not server.draining]
    targets = _with_space(staying)
    if len(targets) < needed:
        staying = list(servers)
        targets = _with_space(staying)
    if needed <= len(targets) < replicas:
        staying, replicas = targets, len(targets)
    totals = _shares(staying, [server.total_bytes for server in staying])
    free = _shares(targets, [server.candidate.usable_bytes for server in targets])
    total_bytes = replicated_bytes(totals, max(1, min(replicas, len(staying))))
    return Capacity(total_bytes, min(total_bytes, replicated_bytes(free, replicas)))


def _with_space(servers: Sequence[Chunkserver]) -> list[Chunkserver]:
    return [server for server in servers if server.connected and server.candidate.has_space]


def _shares(servers: Sequence[Chunkserver], sizes: Sequence[int]) -> list[int]:
    """Each of the servers on one file system reports all its space."""
    sharing = Counter(server.file_systems for server in servers)
    return [
        size // sharing[server.file_systems] if server.file_systems else size
        for server, size in zip(servers, sizes, strict=True)
    ]


class Demand(NamedTuple):
    """Data that needs ``copies`` new replicas, none of them on its ``holders``."""

    size_bytes: int
    copies: int
    holders: Collection[int]


class Fit(NamedTuple):
    """The size of new replicas, and an upper bound of how much of it finds space."""

    needed_bytes: int
    possible_bytes: int

    @property
    def is_short(self) -> bool:
        return self.possible_bytes < self.needed_bytes


def fit(demands: Sequence[Demand], usable_bytes: Mapping[int, int]) -> Fit:
    """Compare the demands with the space of each target. Free space is of no use on a server that
    has the data already."""
    held = Counter[int]()
    for demand in demands:
        for server in demand.holders:
            held[server] += demand.size_bytes
    data_bytes = sum(demand.size_bytes for demand in demands)
    return Fit(
        sum(demand.size_bytes * demand.copies for demand in demands),
        sum(min(usable, data_bytes - held[server]) for server, usable in usable_bytes.items()),
    )
