"""Schedules the leader's background work on chunks.

``locations.py`` records each chunk whose replicas change, and only those chunks are examined.
Missing replicas are created (``rereplicator.py``), surplus replicas are deleted
(``garbage_sweeper.py``), and misplaced replicas are moved (``replica_mover.py``). All chunks are
scanned when a term begins, when a replica count changes, and once a day.
"""

from collections.abc import Callable
from typing import NamedTuple

import trio

from ...fs.ports.randomness import Randomness
from ..config import MetaserverConfig
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.machine import State
from ..state.records import ChunkRecord
from .chunk_manager import ChunkManager
from .garbage_sweeper import GarbageSweeper
from .handle_sets import HandleSet
from .locations import Chunkserver
from .newer_replicas import NewerReplicas
from .replica_mover import ReplicaMover
from .rereplication import need_of
from .rereplicator import Rereplicator
from .unsettled_chunks import UnsettledChunks

IDLE_INTERVAL_MS = 10_000
"""The interval between passes while nothing changes."""
BUSY_INTERVAL_MS = 1_000
"""The interval between passes while there are changes."""
FULL_SCAN_INTERVAL_MS = 24 * 3_600_000
SEARCHED_AT_ONCE = 20
CHUNKS_PER_SLICE = 100
"""The number of chunks to process before yielding to other tasks."""


class ReplicationSummary(NamedTuple):
    """The under-replicated chunks, as of the last pass."""

    chunks: int
    """The number of under-replicated chunks."""
    unavailable: int
    """How many of them have no replica on a server that is up, not counting the lost chunks."""
    lost: int
    """How many of them have no replica on any server, although all servers are up."""
    lost_in: list[int]
    """Inodes of files with lost chunks."""


class Maintenance:
    """Examines the chunks whose replicas have changed, every one to ten seconds."""

    def __init__(
        self,
        config: MetaserverConfig,
        state: State,
        driver: Driver,
        chunks: ChunkManager,
        clock: PauseAwareClock,
        randomness: Randomness,
        reservations_known: Callable[[], bool],
    ) -> None:
        """``reservations_known`` returns whether all sessions have reported their reserved
        chunks."""
        self._state = state
        self._chunks = chunks
        self._clock = clock
        self._pause_ms = min(IDLE_INTERVAL_MS, config.garbage_grace)
        self._rereplicator = Rereplicator(
            state, chunks, clock, randomness, config.repair_after * 10**6
        )
        self.moving = ReplicaMover(
            state,
            driver,
            chunks,
            randomness,
            config.move_rate,
            lambda: self._rereplicator.is_copying,
        )
        self._sweeper = GarbageSweeper(
            state,
            driver,
            chunks,
            clock,
            reservations_known,
            config.garbage_grace * 10**6,
            self._pause_ms * 10**6,
        )
        self._newer = NewerReplicas(state, driver, chunks.servers)
        self._unsettled = UnsettledChunks(chunks.grants)
        self._replica_counts: dict[int, int] = {}
        """The replica count of each volume (0: the cluster), as of the last full scan."""
        self._full_scan_ns = 0
        self._lost: list[int] = []
        self._lost_in: list[int] = []
        self._lost_since: tuple[int, bool] | None = None
        """The inputs from which ``_lost`` was computed; None if that result is uncertain."""
        self._summary = ReplicationSummary(0, 0, 0, [])

    @property
    def summary(self) -> ReplicationSummary:
        """The result of the last pass. Chunks may have been deleted since then, so the counts are
        limited to the current number of chunks."""
        chunks = min(self._summary.chunks, self._state.totals.chunks)
        lost = min(self._summary.lost, chunks)
        unavailable = min(self._summary.unavailable, chunks - lost)
        return ReplicationSummary(chunks, unavailable, lost, self._summary.lost_in if lost else [])

    @property
    def held_chunks(self) -> int:
        """The number of chunks without a file that are retained until a recovery is accepted."""
        return len(self._sweeper.held)

    async def run(self, examined: Callable[[], None]) -> None:
        """Run maintenance passes until cancelled. Each pass calls ``examined`` once the chunks
        that were rewritten after a restored backup have their newest versions."""
        await self._chunks.wait_settled()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._rereplicator.run)
            nursery.start_soon(self.moving.run)
            while True:
                changed = self._chunks.next_change()
                await self._examine_changed()
                if await self._newer.adopt():
                    continue
                examined()
                await self._unsettled.settle()
                self._rereplicator.schedule()
                self.moving.schedule()
                found_garbage = await self._sweeper.collect()
                await trio.sleep(BUSY_INTERVAL_MS / 1000)
                is_busy = (
                    self._rereplicator.is_busy or self.moving.is_busy or self._unsettled.is_busy
                )
                if not (is_busy or found_garbage):
                    with trio.move_on_after(self._pause_ms / 1000):
                        await changed.wait()

    async def _examine_changed(self) -> None:
        replica_counts = {volume.root: volume.copies for volume in self._state.tables.volumes.all()}
        replica_counts[0] = self._state.totals.replicas
        age_ns = self._clock.now_ns() - self._full_scan_ns
        if replica_counts != self._replica_counts or age_ns >= FULL_SCAN_INTERVAL_MS * 10**6:
            self._replica_counts, self._full_scan_ns = replica_counts, self._clock.now_ns()
            await self._scan_all()
        while some := self._chunks.servers.changed.take(CHUNKS_PER_SLICE):
            for handle in some:
                self._examine(handle, self._state.chunk(handle))
            await trio.lowlevel.checkpoint()
        await self._summarize()

    async def _scan_all(self) -> None:
        """Scan all chunks. Chunks that change during the scan are examined again afterwards."""
        servers, known = self._chunks.servers, HandleSet()
        servers.changed.clear()
        last, is_over = 0, False
        while not is_over:
            some, last = self._state.tables.chunks.some(last, CHUNKS_PER_SLICE)
            for handle, chunk in some:
                known.add(handle)
                self._examine(handle, chunk)
            is_over = not last
            await trio.lowlevel.checkpoint()
        for server in servers.all():
            self._sweeper.suspect_all(server.replicas.handles - known)
        self._chunks.truncations.all_examined.set()

    def _examine(self, handle: int, chunk: ChunkRecord | None) -> None:
        """Queue the work that a chunk needs."""
        servers, under_replicated = self._chunks.servers, self._rereplicator.under_replicated
        self._chunks.truncations.examine(handle, chunk)
        if chunk is None:
            under_replicated.discard(handle)
            self.moving.discard(handle)
            if servers.holders(handle):
                self._sweeper.suspect(handle)
            return
        wanted, holders = self._state.replica_count_of(chunk.volume), servers.holders(handle)
        self._newer.examine(handle, chunk)
        need = None
        if not servers.is_fully_replicated(handle, chunk.version, wanted):
            need = need_of(handle, chunk.version, holders, wanted, _never)
            self._unsettled.examine(handle, chunk)
        elif chunk.in_doubt:
            self._unsettled.examine(handle, chunk)
        if need is None:
            under_replicated.discard(handle)
        else:
            under_replicated.put(need, chunk.inode)
        if need is None and len(holders) == wanted:
            self.moving.examine(handle, holders)
        else:
            self.moving.discard(handle)
        if len(holders) > wanted:
            self._sweeper.suspect(handle)

    async def _summarize(self) -> None:
        under_replicated, grants = self._rereplicator.under_replicated, self._chunks.grants
        conditions = under_replicated.without_replicas_changes, grants.have_all_reported()
        if conditions != self._lost_since:
            self._lost = await self._find_lost()
            is_certain = (
                len(self._lost) == len(under_replicated.without_replicas)
                or not grants.have_all_reported()
            )
            self._lost_since = conditions if is_certain else None
            self._lost_in = sorted(
                {under_replicated.without_replicas.get(handle, 0) for handle in self._lost} - {0}
            )
        lost = len(self._lost)
        self._summary = ReplicationSummary(
            len(under_replicated), under_replicated.unavailable - lost, lost, self._lost_in
        )

    async def _find_lost(self) -> list[int]:
        """The chunks that no server has. The servers are queried, because a chunk that was created
        after its server's report is not in the table."""
        grants = self._chunks.grants
        lost = [
            handle
            for handle in self._rereplicator.under_replicated.without_replicas
            if grants.is_lost(handle)
        ]
        unsure = {handle for handle in lost[:SEARCHED_AT_ONCE] if not await grants.search(handle)}
        return [handle for handle in lost if handle not in unsure and grants.is_lost(handle)]


def _never(server: Chunkserver) -> bool:
    return False
