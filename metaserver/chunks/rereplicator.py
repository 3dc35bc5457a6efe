"""Re-replicates under-replicated chunks, a few at a time."""

import logging

import trio

from ...fs.ports.randomness import Randomness
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.machine import State
from .chunk_manager import ChunkManager
from .locations import Chunkserver
from .rereplication import CopyOrder, UnderReplicated, UnderReplicatedChunks, due_need, next_copies

COPIES_AT_ONCE = 4
COPIES_AT_ONCE_PER_SERVER = 2
RETRY_DAMAGED_MS = 60_000
"""The retry delay for a chunk without an available intact replica: each attempt reads the whole
chunk."""
TRIED_PER_SLICE = 100
"""The number of chunks to try before yielding to other tasks."""

log = logging.getLogger(__name__)


class Rereplicator:
    """Copies the chunks in ``under_replicated``, the most urgent first."""

    def __init__(
        self,
        state: State,
        chunks: ChunkManager,
        clock: PauseAwareClock,
        randomness: Randomness,
        repair_after_ns: int,
    ) -> None:
        """``repair_after_ns``: how long a server that is down is expected to return."""
        self.under_replicated = UnderReplicatedChunks()
        self._state = state
        self._chunks = chunks
        self._clock = clock
        self._randomness = randomness
        self._began_ns = clock.now_ns()
        self._repair_after_ns = repair_after_ns
        self._copying: set[int] = set()
        self._copies_to: dict[int, int] = {}
        """The number of copies in progress, by target server."""
        self._failed: dict[int, int] = {}
        """The time of the next attempt for each chunk whose copy has failed."""
        self._last_conditions: object = None
        self._work = trio.Event()
        self._copies: trio.Nursery

    @property
    def is_copying(self) -> bool:
        """Whether a copy is in progress."""
        return bool(self._copying)

    @property
    def is_busy(self) -> bool:
        """Whether a copy is in progress or a chunk is under-replicated."""
        return bool(self.under_replicated or self._copying)

    async def run(self) -> None:
        """Start copies whenever there is work, until cancelled."""
        async with trio.open_nursery() as self._copies:
            while True:
                await self._work.wait()
                self._work = trio.Event()
                await self._begin_copies()

    def schedule(self) -> None:
        """Start the copies that have become possible. Call this periodically."""
        if self._clock.now_ns() - self._began_ns < self._repair_after_ns:
            return  # the replicas of servers that are only late need no replacement
        conditions = (
            [
                (
                    server.server,
                    server.connected,
                    server.is_report_incomplete,
                    self._is_expected_back(server),
                )
                for server in self._chunks.servers.all()
            ],
            [server.candidate.has_space for server in self._chunks.servers.up()],
            self._chunks.servers.in_maintenance,
        )
        if conditions != self._last_conditions:
            self._last_conditions = conditions
            self.under_replicated.try_all_again()
        now_ns = self._clock.now_ns()
        for handle in [handle for handle, due_ns in self._failed.items() if due_ns <= now_ns]:
            del self._failed[handle]
            self.under_replicated.try_again(handle)
        self._work.set()

    async def _begin_copies(self) -> None:
        """Start copies up to the concurrency limits."""
        tried = 0
        while handle := self.under_replicated.next(len(self._chunks.servers.up())):
            need = self._due(handle)
            orders = self._orders_for(need) if need is not None else []
            if need is not None and not orders and self._copies_to:
                return  # a target may become free when another copy finishes
            self.under_replicated.tried(handle)
            for order in orders:
                self._begin_copy(order)
            tried += 1
            if tried % TRIED_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()

    def _orders_for(self, need: UnderReplicated) -> list[CopyOrder]:
        return next_copies(
            [need],
            [server.candidate for server in self._chunks.servers.up()],
            self._copies_to,
            COPIES_AT_ONCE,
            COPIES_AT_ONCE_PER_SERVER,
            self._randomness.below,
        )

    def _due(self, handle: int) -> UnderReplicated | None:
        """The replicas that a chunk lacks even if all expected servers return."""
        chunk = self._state.chunk(handle)
        if chunk is None or handle in self._copying:
            return None
        servers = self._chunks.servers
        wanted = self._state.replica_count_for(handle, chunk)
        return due_need(handle, chunk.version, servers, wanted, self._is_expected_back)

    def _is_expected_back(self, server: Chunkserver) -> bool:
        return self._clock.now_ns() - server.down_since_ns < self._repair_after_ns

    # --- one copy ----------------------------------------------------------------------------

    def _begin_copy(self, order: CopyOrder) -> None:
        self._copying.add(order.handle)
        self._copies_to[order.target] = self._copies_to.get(order.target, 0) + 1
        self._copies.start_soon(self._copy, order)

    async def _copy(self, order: CopyOrder) -> None:
        is_made = False
        try:
            async with self._chunks.grants.exclusively(order.handle):
                is_made = await self._copy_exclusively(order)
        finally:
            self._copying.discard(order.handle)
            self._copies_to[order.target] -= 1
            if not self._copies_to[order.target]:
                del self._copies_to[order.target]
        if not is_made:
            chunk = self._state.chunk(order.handle)
            is_unrecoverable = chunk and not self._chunks.servers.intact(
                order.handle, chunk.version
            )
            pause_ns = RETRY_DAMAGED_MS * 10**6 if is_unrecoverable else 0
            self._failed[order.handle] = self._clock.now_ns() + pause_ns
        self._work.set()

    async def _copy_exclusively(self, order: CopyOrder) -> bool:
        """Copy a locked chunk. Return whether the copy succeeded."""
        grants, handle = self._chunks.grants, order.handle
        chunk = self._state.chunk(handle)
        if chunk is None:
            return False
        version, sources = await grants.fence(handle, chunk.version)
        sources = [server for server in sources if server != order.target]
        if not sources or not self._is_target_unchanged(order):
            return False
        if not await grants.copy_fenced(handle, version, sources, order.target):
            return False
        log.info("chunk %016x was copied to chunkserver %016x", handle, order.target)
        return True

    def _is_target_unchanged(self, order: CopyOrder) -> bool:
        """Whether the target has a replica exactly if it had one when the copy was ordered.

        An unusable replica stays until its replacement is complete: the source may turn out to be
        damaged, and then the unusable replica is the last readable one.
        """
        server = self._chunks.servers.get(order.target)
        return server is not None and order.replace == (order.handle in server.replicas)
