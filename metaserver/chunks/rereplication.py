"""Decides which chunks need more replicas, and their targets (GFS section 4.3).

The chunks with the fewest replicas come first. Pure: the functions take the leader's knowledge and
return what to do.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from .handle_sets import RankedChunks
from .locations import Chunkserver, Chunkservers
from .placement import Candidate, place

SAFE_REPLICAS = 2
"""Below this number of available replicas, a chunk is re-replicated despite maintenance."""


class UnderReplicated(NamedTuple):
    """A chunk with too few replicas. Instances sort by urgency."""

    available: int  # good replicas that are up; 1 if there are only damaged ones
    handle: int
    missing: int
    unusable: tuple[int, ...]  # servers that are up and hold an unusable replica
    holders: tuple[int, ...]  # servers, up or expected back, that hold or may hold a good replica


class CopyOrder(NamedTuple):
    """An order to copy a chunk to a server. ``replace``: the copy replaces an unusable replica."""

    handle: int
    target: int
    replace: bool


def need_of(
    handle: int,
    version: int,
    holders: Sequence[Chunkserver],
    wanted: int,
    is_expected_back: Callable[[Chunkserver], bool],
    listing: Sequence[Chunkserver] = (),
) -> UnderReplicated | None:
    """The replicas that the chunk at ``version`` lacks, or None if it lacks none.

    ``is_expected_back`` identifies the servers that are down but will return soon: no replica is
    created if a restart would restore it. Nor is one created while a server in
    ``with_incomplete_report``, whose report is incomplete, may turn out to hold it.

    A replica is unusable if it is stale or damaged, or if a crash left it unclean and clean
    replicas exist. If all replicas are damaged, a new one is assembled from them and then replaces
    them.
    """
    current = [
        server
        for server in holders
        if server.replicas[handle].version >= version and handle not in server.damaged
    ]
    up = [server for server in current if server.connected]
    clean = [server for server in up if server.replicas[handle].clean]
    good = clean or up
    expected = [server for server in current if not server.connected and is_expected_back(server)]
    expected += [s for s in listing if s.may_hold(handle) and (s.connected or is_expected_back(s))]
    missing = wanted - len(good) - len(expected)
    if missing <= 0:
        return None
    unusable = tuple(s.server for s in holders if s.connected and s not in good)
    damaged = (s for s in holders if s.connected and s.replicas[handle].version >= version)
    return UnderReplicated(
        len(good) or any(damaged),
        handle,
        missing,
        unusable,
        tuple(server.server for server in good + expected),
    )


def due_need(
    handle: int,
    version: int,
    servers: Chunkservers,
    wanted: int,
    is_expected_back: Callable[[Chunkserver], bool],
) -> UnderReplicated | None:
    """The replicas that the chunk lacks even if all servers return that are expected back or in
    maintenance.

    A server in maintenance that has not registered with this leader may hold any chunk.
    """
    holders, listing, planned = (
        servers.holders(handle),
        servers.with_incomplete_report(),
        servers.in_maintenance,
    )
    if not planned:
        return need_of(handle, version, holders, wanted, is_expected_back, listing)

    def returns(server: Chunkserver) -> bool:
        return server.server in planned or is_expected_back(server)

    unknown = sum(servers.get(number) is None for number in planned)
    need = need_of(handle, version, holders, wanted - unknown, returns, listing)
    if need is None and wanted > SAFE_REPLICAS:
        return need_of(handle, version, holders, SAFE_REPLICAS, is_expected_back, listing)
    return need


def next_copies(
    needs: Sequence[UnderReplicated],
    candidates: Sequence[Candidate],
    running: Mapping[int, int],
    parallel_total: int,
    parallel_per_server: int,
    below: Callable[[int], int],
) -> list[CopyOrder]:
    """The copies to start now. ``running``: the number of copies in progress on each server.

    A chunk without a good replica cannot be copied; the caller reports it.
    """
    load = dict(running)
    orders: list[CopyOrder] = []
    sites = {candidate.server: candidate.site for candidate in candidates}
    for need in sorted(need for need in needs if need.available):
        free = [c for c in candidates if load.get(c.server, 0) < parallel_per_server]
        fresh = [c for c in free if c.server not in need.holders + need.unusable]
        beside = [sites[server] for server in need.holders if server in sites]
        targets = place(fresh, need.missing, below, beside=beside)
        again = [c.server for c in free if c.server in need.unusable]
        chosen = [(target, False) for target in targets] + [(target, True) for target in again]
        for target, replace in chosen[: need.missing]:
            if sum(load.values()) >= parallel_total:
                return orders
            load[target] = load.get(target, 0) + 1
            orders.append(CopyOrder(need.handle, target, replace))
    return orders


class UnderReplicatedChunks:
    """Under-replicated chunks, ranked by their number of good replicas on servers that are up."""

    def __init__(self) -> None:
        self._chunks = RankedChunks()
        self.without_replicas: dict[int, None] = {}
        """The chunks that have no replica at all, in any condition or on any server."""
        self.without_replicas_changes = 0
        self.tried = self._chunks.tried
        """Skip a chunk because it is being copied or cannot be copied."""
        self.try_again = self._chunks.try_again
        """Requeue a chunk whose copy has failed."""
        self.try_all_again = self._chunks.try_all_again
        """Requeue all chunks, because new targets may exist or a wait for a server may have
        ended."""

    def __len__(self) -> int:
        return len(self._chunks)

    @property
    def unavailable(self) -> int:
        """The number of chunks without a good replica on a server that is up."""
        return self._chunks.count(0)

    def some_unavailable(self, most: int) -> list[int]:
        """The first of the ``unavailable`` chunks."""
        return self._chunks.some(0, most)

    def put(self, need: UnderReplicated) -> None:
        """Add or update an under-replicated chunk."""
        self.discard(need.handle)
        self._chunks.put(need.handle, need.available)
        if not (need.available or need.unusable or need.holders):
            self.without_replicas[need.handle] = None
            self.without_replicas_changes += 1

    def discard(self, handle: int) -> None:
        """Remove a chunk that has enough replicas or is deleted."""
        self._chunks.discard(handle)
        if handle in self.without_replicas:
            del self.without_replicas[handle]
            self.without_replicas_changes += 1

    def next(self, servers: int) -> int:
        """The chunk to try next, or 0. ``servers`` is the number of servers that are up: a chunk
        with a good replica on each of them is skipped."""
        return self._chunks.next(range(1, servers))
