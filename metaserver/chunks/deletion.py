"""Sends chunk deletions to the chunkservers.

Deleting files can free very many chunks at once, each on several servers. They are processed in
batches, one per iteration of the event loop, so that other tasks are not delayed.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial

import trio

from ...fs.errors import TideError
from ...fs.ids import ServerId, server_name
from ...fs.messages.base import Message
from ...fs.messages.chunk import DeleteChunks
from ..replication.driver import Driver
from .connections import ChunkserverConnections
from .handle_sets import HandleSet
from .locations import Chunkservers

VERSION_MAX = (1 << 63) - 1
DELETE_TIMEOUT_MS = 10_000
DELETED_AT_ONCE = 250
"""The number of chunks in one message. Processing a request or its reply blocks the receiver."""

log = logging.getLogger(__name__)


class Deletion:
    """The deletions of one term. Garbage collection finds those that are unfinished at its end."""

    def __init__(
        self,
        driver: Driver,
        term: int,
        servers: Chunkservers,
        connections: ChunkserverConnections,
    ) -> None:
        self._driver = driver
        self._term = term
        self._servers = servers
        self._connections = connections
        self._pieces: deque[Callable[[], None]] = deque()
        self._work = trio.Event()

    async def run(self) -> None:
        """Process the batches that ``delete`` has queued, until cancelled."""
        while True:
            await self._work.wait()
            self._work = trio.Event()
            while self._pieces:
                self._pieces.popleft()()
                await trio.lowlevel.checkpoint()

    def delete(self, handles: Iterable[int]) -> None:
        """Queue the deletion of chunks that belong to no file. Replicas on chunkservers that are
        down are left to garbage collection."""
        deleted_handles = list(handles)
        for start in range(0, len(deleted_handles), DELETED_AT_ONCE):
            self._add(
                partial(self._delete_everywhere, deleted_handles[start : start + DELETED_AT_ONCE])
            )

    def delete_on(self, server: int, chunks: list[tuple[int, int]]) -> None:
        """Send (handle, version_max) deletions to a chunkserver now, without waiting for the
        reply."""
        for start in range(0, len(chunks), DELETED_AT_ONCE):
            some = chunks[start : start + DELETED_AT_ONCE]
            self._post(server, some, partial(self._deleted, server, some))

    def _add(self, piece: Callable[[], None]) -> None:
        self._pieces.append(piece)
        self._work.set()

    def _delete_everywhere(self, deleted_handles: list[int]) -> None:
        self._servers.changed.update(HandleSet(deleted_handles))
        for server, held in self._servers.held_by_each(deleted_handles).items():
            chunks = [(handle, VERSION_MAX) for handle in held]
            # These handles are never reused, so processing the reply can be queued as well.
            drop = partial(self._servers.drops_all, server, held)
            self._post(server, chunks, partial(self._add, drop))

    def _post(
        self, server: int, chunks: list[tuple[int, int]], deleted: Callable[[], None]
    ) -> None:
        """Send a deletion only while the leader lease holds. Garbage collection finds the rest."""
        peer = self._connections.get(server)
        if peer is None or not self._driver.has_lease(self._term):
            return

        def done(outcome: Message | TideError, payload: memoryview) -> None:
            if isinstance(outcome, TideError):
                name = server_name(ServerId(server))
                log.warning(
                    "chunkserver %s did not delete %d chunks: %s", name, len(chunks), outcome
                )
            else:
                deleted()

        peer.post(DeleteChunks(chunks), timeout_ms=DELETE_TIMEOUT_MS, done=done)

    def _deleted(self, server: int, chunks: list[tuple[int, int]]) -> None:
        found = self._servers.get(server)
        assert found is not None, "it was connected, and no server is forgotten"
        held = found.replicas
        deleted_handles = [
            handle
            for handle, version_max in chunks
            if (replica := held.get(handle)) is not None and replica.version <= version_max
        ]
        self._servers.drops_all(server, deleted_handles)
