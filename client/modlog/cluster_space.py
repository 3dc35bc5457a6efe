"""The free space of the cluster, as far as write-back needs it.

The queries also measure the round trip to the leader, just when the mount writes.
"""

from collections import deque

import trio

from ...fs.limits import ROUND_TRIP_MAX_MS, WRITE_BACK_SPACE_TTL_MS
from ...fs.messages.meta import GetSpace
from ...fs.ports.clock import Clock
from ..servers.future import Future
from ..servers.interface import MetaServers
from ..servers.retry import NS_PER_MS
from .single_flight import SingleFlight

QUERY = GetSpace(without_quotas=True)


class ClusterSpace:
    """The last answer to the queries of one mount."""

    def __init__(self, meta: MetaServers, clock: Clock, nursery: trio.Nursery) -> None:
        self.free_bytes = 0
        self.is_wrong = False
        """Whether the disks have been full since the last query."""
        self.query_ms = 0
        """The shorter time of the last two queries; 0 before the first."""
        self._meta = meta
        self._clock = clock
        self._queries = SingleFlight(nursery)
        self._times_ms: deque[int] = deque(maxlen=2)
        self._valid_until_ns = 0

    def round_trip_ms(self) -> int:
        """The round trip to the leader."""
        return self.query_ms if self._times_ms else self._meta.round_trip().latest_ms

    def refresh(self) -> None:
        """Query beside a batch, if that is due. After an error, the next batch repeats it."""
        if self._clock.monotonic_ns() >= self._valid_until_ns:
            self.start_query()

    def start_query(self) -> Future[None]:
        """Start a query, or join the one in progress."""
        return self._queries.start(self.query)

    async def query(self) -> None:
        self.is_wrong = False
        began_ns = self._clock.monotonic_ns()
        self.free_bytes = (await self._meta.call(QUERY)).free_bytes
        now_ns = self._clock.monotonic_ns()
        self._valid_until_ns = now_ns + WRITE_BACK_SPACE_TTL_MS * NS_PER_MS
        self._times_ms.append(min((now_ns - began_ns) // NS_PER_MS, ROUND_TRIP_MAX_MS))
        self.query_ms = min(self._times_ms)

    def stop(self) -> None:
        """Cancel the query in progress."""
        self._queries.stop()
