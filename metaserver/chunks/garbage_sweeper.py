"""Runs garbage collection. ``garbage_collection.py`` decides which replicas are garbage."""

import logging
from collections.abc import Callable, Collection

import trio

from ...fs.errors import TideError
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.machine import State
from ..state.records import ChunkRecord
from .chunk_manager import ChunkManager
from .garbage_collection import ChunkView, Garbage, GarbageCollector
from .handle_sets import HandleSet

CHUNKS_PER_SLICE = 100
"""The number of chunks to process before yielding to other tasks."""

log = logging.getLogger(__name__)


class GarbageSweeper:
    """Examines chunks that may have garbage replicas, until they have none."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        chunks: ChunkManager,
        clock: PauseAwareClock,
        reservations_known: Callable[[], bool],
        grace_ns: int,
        pause_ns: int,
    ) -> None:
        """``reservations_known`` returns whether all sessions have reported their reserved chunks.
        ``pause_ns`` is the interval at which replicas that are not yet garbage are examined
        again."""
        self._state = state
        self._driver = driver
        self._chunks = chunks
        self._clock = clock
        self._reservations_known = reservations_known
        self._garbage = GarbageCollector(grace_ns)
        self._pause_ns = pause_ns
        self._suspects = HandleSet()
        self._later = HandleSet()
        """Examined chunks whose replicas may become garbage later."""
        self._later_ns = 0
        self.held = HandleSet()
        """Chunks without a file, retained until a recovery is accepted."""

    def suspect(self, handle: int) -> None:
        """Queue a chunk for examination."""
        self._suspects.add(handle)

    def suspect_all(self, handles: HandleSet) -> None:
        """Queue several chunks for examination."""
        self._suspects.update(handles)

    async def collect(self) -> bool:
        """Delete garbage replicas, and return whether there were any. Each call deletes at most one
        surplus replica of a chunk, so more may remain."""
        if not self._reservations_known():
            return False
        if self._clock.now_ns() >= self._later_ns:
            self._suspects.update(self._later)
            self._later.clear()
            self._later_ns = self._clock.now_ns() + self._pause_ns
        if self.held and not self._state.tables.recoveries.holds(self.held.first()):
            self._suspects.update(self.held)
            self.held.clear()
        if not self._suspects:
            return False
        try:
            await self._driver.confirm()
        except TideError as error:
            log.info("garbage collection waits: %s", error)
            return False
        found_any = False
        while some := self._suspects.take(CHUNKS_PER_SLICE):
            found_any |= self._collect_some(some)
            await trio.lowlevel.checkpoint()
        if found_any:
            self._later_ns = 0
        return found_any

    def _collect_some(self, handles: list[int]) -> bool:
        servers, now_ns = self._chunks.servers, self._clock.now_ns()
        chunks = {handle: self._state.chunk(handle) for handle in handles}
        view = ChunkView(
            servers,
            chunks.get,
            self._chunks.reservations.__contains__,
            self._in_use,
            lambda chunk: self._state.replica_count_of(chunk.volume),
        )
        garbage: dict[int, list[Garbage]] = {}
        for handle in handles:
            if chunks[handle] is None and self._state.tables.recoveries.holds(handle):
                self.held.add(handle)
                continue
            up = [server for server in servers.holders(handle) if server.connected]
            for server in up:
                if found := self._garbage.garbage_on(server, [handle], view, now_ns):
                    garbage.setdefault(server.server, []).extend(found)
            if self._may_become_garbage(handle, chunks[handle], len(up)):
                self._later.add(handle)
        for number, unused in garbage.items():
            self._delete(number, unused)
        return bool(garbage)

    def _may_become_garbage(
        self, handle: int, chunk: ChunkRecord | None, replica_count: int
    ) -> bool:
        """Whether the chunk must be examined again even if nothing changes. ``replica_count`` is
        the number of its replicas on servers that are up; none is garbage unless they exceed the
        replica count."""
        if chunk is None:
            return replica_count > 0 and handle not in self._chunks.reservations
        return replica_count > self._state.replica_count_of(chunk.volume)

    def _in_use(self, handle: int) -> Collection[int]:
        """The servers whose replica must stay, because a grant names it, or because a grant or a
        copy is in progress."""
        grants = self._chunks.grants
        grant = grants.known(handle)
        if grant is not None and len(grant.servers) <= grants.wanted(handle):
            return grant.servers
        grants.forget(handle)  # the replica count was lowered: the next grant names fewer servers
        if grants.is_busy(handle):
            return [holder.server for holder in self._chunks.servers.holders(handle)]
        return ()

    def _delete(self, server: int, garbage: list[Garbage]) -> None:
        log.info("deleting %d unused replicas on chunkserver %016x", len(garbage), server)
        for handle, _ in garbage:
            self._garbage.deleted(server, handle)
        unused = [(found.handle, found.version_max) for found in garbage]
        self._chunks.deletion.delete_on(server, unused)
