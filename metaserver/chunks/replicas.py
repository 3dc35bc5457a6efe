"""The leader's requests to chunkservers about the replicas of one chunk.

Each reply updates the location table immediately.
"""

import contextlib
import logging
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.ids import ChunkVersion, ServerId, server_name
from ...fs.limits import CHUNK_BYTES
from ...fs.messages.chunk import (
    ChunkDigest,
    CopyChunk,
    DeleteChunks,
    DigestChunk,
    FetchAhead,
    SetVersion,
)
from ..state.tables.chunks import NO_CUT
from .connections import ChunkserverConnections
from .locations import Chunkservers, Replica

REQUEST_TIMEOUT_MS = 3_000
COPY_TIMEOUT_MS = 60_000
REFUSALS = frozenset({Code.NO_CHUNK, Code.STALE_VERSION})
"""The errors that prove that a server has not accepted a version."""

log = logging.getLogger(__name__)


class VersionOutcome(NamedTuple):
    """The servers by their reply to a ``SetVersion``."""

    accepted: list[int]
    absent: list[int]  # servers without a replica
    outdated: list[int]  # servers with a stale replica


class Replicas:
    """Operations on the replicas of chunks, across all chunkservers."""

    def __init__(self, servers: Chunkservers, connections: ChunkserverConnections) -> None:
        self._servers = servers
        self._connections = connections
        self._unanswered: dict[int, int] = {}
        """By chunk, the newest version that a server may have accepted without replying."""
        self._refused_as_full: set[int] = set()

    def was_refused_as_full(self, handle: int) -> bool:
        """Whether a server lacked the space for a version or a copy since the last call."""
        found = handle in self._refused_as_full
        self._refused_as_full.discard(handle)
        return found

    def may_be_accepted_unanswered(self, handle: int, version: int) -> bool:
        """Whether a server may have accepted this version without replying. If so, the chunk must
        not be written at it: that server would return with the same version but without the writes.
        The call clears the record, so call it only once."""
        return self._unanswered.pop(handle, 0) >= version

    def dropped(self, handle: int) -> None:
        """Forget a chunk that is permanently deleted."""
        self._unanswered.pop(handle, None)
        self._refused_as_full.discard(handle)

    def _failed(self, handle: int, version: int, error: TideError) -> None:
        if error.code is Code.NO_SPACE:
            self._refused_as_full.add(handle)
        if error.code not in REFUSALS:
            self._unanswered[handle] = max(version, self._unanswered.get(handle, 0))

    async def set_version(
        self, request: SetVersion, servers: Sequence[int], *, quietly: bool = False
    ) -> VersionOutcome:
        """Set a version on these servers. ``quietly``: refusals are expected, and are not
        logged."""
        taken = VersionOutcome([], [], [])
        outcomes = await self._connections.call_all(servers, request, REQUEST_TIMEOUT_MS)
        for server in servers:
            outcome = outcomes[server]
            if not isinstance(outcome, TideError):
                self._record_accepted(server, request)
                taken.accepted.append(server)
                continue
            if outcome.code is Code.NO_CHUNK:
                self._servers.drops(server, request.handle)
                taken.absent.append(server)
            if outcome.code is Code.STALE_VERSION:
                taken.outdated.append(server)
            self._failed(request.handle, request.version, outcome)
            if not quietly:
                version = f"version {request.version} of {name_of(request.handle)}"
                log.warning(
                    "chunkserver %s did not accept %s: %s", _server(server), version, outcome
                )
        return taken

    def _record_accepted(self, server: int, request: SetVersion) -> None:
        found = self._servers.get(server)
        before = found.replicas.get(request.handle) if found else None
        clean = before.clean if before else True
        self._servers.holds(server, request.handle, Replica(request.version, clean))

    def verify(self, handle: int, version: int, servers: Iterable[int]) -> None:
        """After a commit, query the servers that the chunk was written on and that have not
        reported it."""
        holders = {server.server for server in self._servers.holders(handle)}
        for server in set(servers) - holders:
            self._verify(handle, version, server)

    def _verify(self, handle: int, version: int, server: int) -> None:
        def done(outcome: object, payload: memoryview) -> None:
            if not isinstance(outcome, TideError):
                self._servers.holds(server, handle, Replica(version, clean=True))

        peer = self._connections.get(server)
        if peer is not None:
            # Setting the expected version again changes nothing.
            request = SetVersion(handle, version, version, NO_CUT)
            peer.post(request, timeout_ms=REQUEST_TIMEOUT_MS, done=done)

    async def copy(
        self, handle: int, version: int, sources: Sequence[int], targets: Sequence[int]
    ) -> list[int]:
        """Copy a locked chunk at a version that its sources have. Return the targets that
        succeeded."""
        request = CopyChunk(handle, version, self._servers.addresses(sources))
        copied: list[int] = []
        outcomes = await self._connections.call_all(targets, request, COPY_TIMEOUT_MS)
        for server in targets:
            outcome = outcomes[server]
            if isinstance(outcome, TideError):
                what = f"copying {name_of(handle)} to chunkserver {_server(server)}"
                log.warning("%s failed: %s", what, outcome)
                self._failed(handle, version, outcome)
                continue
            self._servers.drops(server, handle)
            self._servers.holds(server, handle, Replica(version, clean=True))
            copied.append(server)
        return copied

    async def fetch_ahead(
        self, handle: int, sources: Sequence[int], target: int, bytes_per_s: int
    ) -> None:
        """Prefetch most of a chunk to the target while it is still writable, to shorten the later
        ``copy``. Failures are ignored."""
        request = FetchAhead(handle, self._servers.addresses(sources), bytes_per_s)
        timeout_ms = COPY_TIMEOUT_MS + 2_000 * CHUNK_BYTES // bytes_per_s
        with contextlib.suppress(TideError):
            await self._connections.call(target, request, timeout_ms)

    async def reconcile(
        self, handle: int, version: ChunkVersion, newer: ChunkVersion, servers: list[int]
    ) -> tuple[ChunkVersion, list[int]]:
        """Make the replicas of a locked chunk identical on these servers, which have just accepted
        ``version``. Return the resulting version and the servers that have it.

        The last writes of a lost client may have reached only some replicas. In that case the chunk
        gets the version ``newer``.
        """
        equal = await self._equal(handle, version, servers)
        others = [server for server in servers if server not in equal]
        if not equal or not others:
            return version, equal
        log.warning("the replicas of %s differ after a failure: reconciling them", name_of(handle))
        taken = await self.set_version(SetVersion(handle, version, newer, NO_CUT), equal)
        copied = await self.copy(handle, newer, taken.accepted, others)
        return newer, sorted(taken.accepted + copied)

    async def _equal(self, handle: int, version: int, servers: list[int]) -> list[int]:
        """A set of responding servers whose replicas are identical. Every replica has all
        acknowledged writes, so any set is correct. Readers may have seen the newest write, so its
        set is preferred, and then the largest set."""
        if len(servers) < 2:
            return servers
        request = DigestChunk(handle, version)
        outcomes = await self._connections.call_all(servers, request, REQUEST_TIMEOUT_MS)
        found: dict[int, list[int]] = {}
        newest: dict[int, tuple[int, int]] = {}
        for server in servers:
            outcome = outcomes[server]
            if isinstance(outcome, ChunkDigest):
                found.setdefault(outcome.digest, []).append(server)
                newest[server] = outcome.newest_write
        return max(
            found.values(),
            key=lambda same: (max(newest[one] for one in same), len(same)),
            default=[],
        )

    async def delete(self, handle: int, version_max: int, servers: Sequence[int]) -> list[int]:
        """Delete unneeded replicas. Return the servers that succeeded."""
        request = DeleteChunks([(handle, version_max)])
        outcomes = await self._connections.call_all(servers, request, REQUEST_TIMEOUT_MS)
        done = [server for server in servers if not isinstance(outcomes[server], TideError)]
        for server in done:
            self._servers.drops(server, handle)
        return done


def name_of(handle: int) -> str:
    """The name of a chunk in messages."""
    return f"chunk {handle:016x}"


def _server(server: int) -> str:
    return server_name(ServerId(server))
