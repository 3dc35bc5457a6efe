"""Creates snapshots and the pins of backups, each consistent across all files.

Clients may have unsent changes under write leases, so all write leases end first, and none is
granted meanwhile. Then the chunkservers are told to refuse writes at the versions that clients
have, and no new version is granted until the snapshot is logged. From then on, a write to one of
its chunks needs copy-on-write. Pending truncations that a file has grown past are applied
beforehand (`metaserver/chunks/copy_on_write.py`).
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.limits import MEMBER_ANSWER_TIMEOUT_MS, SESSION_LEASE_MS
from ...fs.messages.chunk import SetWriteFloor
from ...fs.messages.snapshots import CreateSnapshot, Snapshot
from ..chunks.capabilities import Capabilities
from ..chunks.chunk_manager import ChunkManager
from ..replication.driver import Driver
from ..replication.pause_aware_clock import PauseAwareClock
from ..sessions.coherence import Coherence
from ..sessions.leases import NO_SESSION
from ..state.entries import PinChunks
from ..state.machine import State


class SnapshotCreator:
    """Creates the snapshots of one leader."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        clock: PauseAwareClock,
        coherence: Coherence,
        chunks: ChunkManager,
        capabilities: Capabilities,
    ) -> None:
        self._state = state
        self._driver = driver
        self._clock = clock
        self._began_ns = clock.now_ns()
        self._coherence = coherence
        self._chunks = chunks
        self._servers = chunks.servers
        self._connections = chunks.connections
        self._handles = chunks.handles
        self._grants = chunks.grants
        self._truncations = chunks.truncations
        self._capabilities = capabilities

    async def create(self, request: CreateSnapshot, *, with_paths: bool) -> Snapshot:
        """Answer a ``CreateSnapshot``. ``with_paths``: an error may name the path of any file."""
        self._state.precheck(request)
        await self._chunks.wait_settled()
        # Most truncations are applied before clients are blocked.
        await self._truncations.apply(request.directory, with_paths=with_paths)
        async with self._frozen(request, with_paths=with_paths) as floor:
            created = await self._driver.perform(replace(request, floor=floor))
        assert isinstance(created, Snapshot)
        return created

    async def pin(self, run: int, timeout_s: float, then: Callable[[], None]) -> None:
        """Pin all chunks for a backup, and call ``then`` before any can be written again. The
        backup contains the pending truncations, so they need not be applied."""
        with trio.move_on_after(timeout_s) as timeout:
            await self._driver.until(lambda: not self._state.tables.chunks.has_detached())
            self._state.precheck(PinChunks(run))
            async with self._frozen(PinChunks(run), with_paths=False) as floor:
                timeout.deadline = math.inf  # the entry must not be applied after the pause
                await trio.lowlevel.checkpoint_if_cancelled()
                await self._driver.perform(PinChunks(run, self._handles.take(), floor))
                return then()
        raise TideError(Code.TIMED_OUT, "a mount or a chunkserver has not answered")

    @asynccontextmanager
    async def _frozen(
        self, request: CreateSnapshot | PinChunks, *, with_paths: bool
    ) -> AsyncIterator[int]:
        """Stop all writes, and yield the write floor. The caller must propose its entry at once."""
        async with self._coherence.block_write_leases():
            with self._coherence.changing(NO_SESSION, request) as pending:
                while True:
                    await self._coherence.wait_free(pending, with_paths=with_paths)
                    await trio.sleep(self._unreachable_for_s())
                    truncated = self._truncated(request, with_paths=with_paths)
                    async with truncated, self._grants.paused() as floor:
                        await self._capabilities.end_writes()
                        await self._set_floor(floor)
                        # A chunkserver may have gone down, or a session got a write lease.
                        if not self._unreachable_for_s() and self._coherence.is_free(pending):
                            self._coherence.proposed(pending)
                            yield floor
                            return

    @asynccontextmanager
    async def _truncated(
        self, request: CreateSnapshot | PinChunks, *, with_paths: bool
    ) -> AsyncIterator[None]:
        """Within this context, no file of a snapshot extends past a pending truncation, and no
        other file enters its directory."""
        if isinstance(request, PinChunks):
            yield
            return
        async with self._coherence.block_resizing():
            await self._truncations.apply(request.directory, with_paths=with_paths)
            yield

    def _unreachable_for_s(self) -> float:
        """How long a chunkserver that is disconnected from the leader may still accept writes."""
        up = self._connections.servers()
        known = self._state.chunkservers()
        return max((self._left_s(server) for server in known if server not in up), default=0)

    def _left_s(self, server: int) -> float:
        found = self._servers.get(server)
        since_ns = self._began_ns if found is None else found.down_since_ns
        return max(0, SESSION_LEASE_MS / 1000 - (self._clock.now_ns() - since_ns) / 10**9)

    async def _set_floor(self, floor: int) -> None:
        servers = self._connections.servers()
        request = SetWriteFloor(floor)
        outcomes = await self._connections.call_all(servers, request, MEMBER_ANSWER_TIMEOUT_MS)
        for server, outcome in outcomes.items():
            if isinstance(outcome, TideError):
                raise TideError(
                    Code.UNAVAILABLE, f"chunkserver {server:016x} does not answer: {outcome}"
                )
