"""Issues write grants: the version at which a chunk may be written, and its chain of servers.

See GFS section 3.1. A new version is first accepted by every reachable replica, *then* logged,
*then* given to a client. A grant is valid until a replica fails or disconnects; the next grant
omits the servers that were reported as failed. A chunk is locked (`chunk_locks.py`) while it is
copied, which blocks new grants.

The replicas of a logged version are identical when it begins: a write that was in flight at the
older version is on all of them, or on none.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

import trio
from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.ids import ChunkVersion
from ...fs.messages.chunk import SetVersion
from ..replication.driver import Driver
from ..state.entries import AddWriter, CutTail, EndPins, GrantChunk
from ..state.machine import State
from ..state.records import FIRST_ALIAS
from ..state.tables.chunk_writers import FAULT
from ..state.tables.chunks import NO_CUT
from ..state.tables.recovery import FOR_SPACE
from .chunk_locks import ChunkLocks
from .locations import Chunkservers, Replica
from .lost_chunks import LostChunks
from .replicas import Replicas, VersionOutcome, name_of
from .reservations import Reservation, Reservations, VersionCounter
from .server_choice import ServerChoice

GRANTS_REMEMBERED = 100_000
ATTEMPTS = 3
"""The number of attempts at a grant that concurrent truncations invalidate."""

log = logging.getLogger(__name__)


class Grant(NamedTuple):
    """A write grant. The first server is the primary, and the others form the chain in order."""

    version: int
    servers: tuple[int, ...]
    fresh: bool = False
    """Whether the chunk is still unwritten, so that the first writer creates it."""


class Grants:
    """Issues the grants of one leader, and records them until they end.

    ``record`` enters a grant in ``_grants``, and in ``_by_server`` under each of its servers.
    ``_users`` has only chunks of ``_grants``. ``forget`` removes a chunk from all three. A recorded
    grant can be invalid nevertheless: ``_valid`` compares it with ``_floor`` and with the state.

    ``_failed`` and ``_taken`` bridge the time between two grants. A failure that enters ``_failed``
    ends the grant; the entry leaves when enough replicas have accepted a new version, or when the
    chunk is placed anew. A chunk enters ``_taken`` in ``next_version``, and leaves when a
    grant is recorded. ``_grants`` and ``_taken`` each drop their oldest entry when they are full,
    and ``dropped`` removes a chunk from all five tables.
    """

    def __init__(
        self,
        state: State,
        driver: Driver,
        servers: Chunkservers,
        replicas: Replicas,
        reservations: Reservations,
        versions: VersionCounter,
        locks: ChunkLocks,
        choice: ServerChoice,
        lost: LostChunks,
        copy_on_write: Callable[[int], Awaitable[Grant]],
    ) -> None:
        """``copy_on_write`` clones a chunk that is shared: see `copy_on_write.py`."""
        self._state = state
        self._driver = driver
        self._servers = servers
        self._replicas = replicas
        self._reservations = reservations
        self._versions = versions
        self._locks = locks
        self._choice = choice
        self._lost = lost
        self._grants: dict[int, Grant] = {}
        self._users: dict[int, set[int]] = {}
        """By chunk, the sessions that may write under its grant."""
        self._by_server: dict[int, set[int]] = {}
        """By server, the chunks whose grant names it."""
        self._failed: dict[int, set[int]] = {}
        """By chunk, the servers that were reported as failed since the last grant."""
        self._taken: dict[int, int] = {}
        """By chunk without a grant, the newest version that was sent to its replicas."""
        self._floor = 0
        """Grants at or below this version are invalid."""
        self._pauses: list[Callable[[int], bool]] = []
        """Tests of the files whose chunks get no grant."""
        self._resumed = trio.Event()
        """Set, and replaced, when a pause ends."""
        self._granting: dict[int, trio.Event] = {}
        """The locks of the chunks whose grants are in progress. No paused chunk enters."""
        self._copy_on_write = copy_on_write

    # --- valid grants ------------------------------------------------------------------------

    def known(self, handle: int) -> Grant | None:
        """The valid grant of a chunk, or None if a new grant is needed."""
        is_blocked = (self._pauses and self.is_paused(handle)) or self._locks.is_locked(handle)
        return None if is_blocked else self._valid(handle)

    def _valid(self, handle: int) -> Grant | None:
        grant = self._grants.get(handle)
        if grant is None or grant.version <= self._floor:
            return None
        chunk = self._state.chunk(handle)
        if chunk is not None and (
            chunk.in_doubt
            or chunk.cut != NO_CUT
            or grant.version < max(chunk.version, chunk.cut_version + 1)
        ):
            return None
        return grant

    def failed(self, handle: int, version: int, servers: Iterable[int]) -> None:
        """Handle a write or sync at ``version`` that failed on these servers.

        The grant ends unless it is newer than ``version``. If the replicas have accepted a newer
        version, that caused the failure, and the servers are healthy.
        """
        if version <= self._floor:
            self.forget(handle)  # the servers only refused an invalidated grant
        elif version >= self._version_of(handle):
            self._failed.setdefault(handle, set()).update(servers)
            self.forget(handle)

    def _version_of(self, handle: int) -> int:
        """The latest known version at which a chunk is written."""
        if (grant := self._grants.get(handle)) is not None:
            return grant.version
        if (taken := self._taken.get(handle)) is not None:
            return taken
        if (reservation := self._reservations.of(handle)) is not None:
            return reservation.version
        chunk = self._state.chunk(handle)
        return 0 if chunk is None else chunk.version

    def forget(self, handle: int) -> None:
        """End the grant of a chunk, so that the next write needs a new one."""
        grant = self._grants.pop(handle, None)
        if grant is not None:
            self._users.pop(handle, None)
            for server in grant.servers:
                self._by_server[server].discard(handle)

    def forget_server(self, server: int) -> None:
        """End the grants that name a server that went down or has returned."""
        for handle in list(self._by_server.get(server, ())):
            self.forget(handle)

    def used(self, handle: int, session: int) -> None:
        """Record that the session may write under the grant of this chunk."""
        if handle in self._grants:
            self._users.setdefault(handle, set()).add(session)

    def forget_session(self, session: int) -> None:
        """End the grants of an expired session. The next grants discard its uncommitted writes."""
        for handle in [handle for handle, users in self._users.items() if session in users]:
            self.forget(handle)

    def dropped(self, handle: int) -> None:
        """Forget a chunk that is permanently deleted."""
        self.forget(handle)
        self._taken.pop(handle, None)
        self._failed.pop(handle, None)
        self._choice.dropped(handle)
        self._replicas.dropped(handle)

    def record(self, handle: int, grant: Grant) -> None:
        """Record a grant as valid."""
        self.forget(handle)
        if not all(self._servers.is_up(server) for server in grant.servers):
            return
        if len(self._grants) >= GRANTS_REMEMBERED:
            self.forget(next(iter(self._grants)))
        self._taken.pop(handle, None)
        self._grants[handle] = grant
        for server in grant.servers:
            self._by_server.setdefault(server, set()).add(handle)

    def mark_written(self, handle: int) -> None:
        """Record that the chunk has been written, so that its grant is not fresh."""
        grant = self._grants.get(handle)
        if grant is not None and grant.fresh:
            self._grants[handle] = grant._replace(fresh=False)

    # --- during snapshot creation ------------------------------------------------------------

    def is_paused(self, handle: int) -> bool:
        """Whether the grants of a chunk, an alias or a reservation are suspended."""
        if not self._pauses:
            return False
        chunk = self._state.tables.chunks.record_or_alias(handle) or self._reservations.of(handle)
        return chunk is not None and any(covers(chunk.inode) for covers in self._pauses)

    @asynccontextmanager
    async def paused(self, covers: Callable[[int], bool]) -> AsyncIterator[ChunkVersion]:
        """Suspend new grants for the chunks of some files, and end all existing grants. Yields a
        version above those. Pauses may overlap."""
        self._pauses.append(covers)
        try:
            for handle, unlocked in list(self._granting.items()):
                if self.is_paused(handle):  # the grant may truncate or replace the chunk
                    await unlocked.wait()
            self._floor = floor = self._versions.next()
            yield floor
        finally:
            self._pauses.remove(covers)
            self._resumed.set()
            self._resumed = trio.Event()

    # --- one grant of a chunk at a time ------------------------------------------------------

    async def obtain(self, handle: int, session: int = 0) -> Grant:
        """Get or create the grant of an alias, or of a chunk that is in a file or reserved.
        Concurrent callers share the grant.
        ``session``, unless 0, is recorded as a writer.

        Raises UNAVAILABLE while too few replicas are reachable, LAYOUT_CHANGED if the chunk is
        deleted, and NO_SPACE if too few servers have space for it.
        """
        while True:
            while self._pauses and self.is_paused(handle):
                await self._resumed.wait()
            async with self._locks.exclusively(handle) as unlocked:
                if not self.is_paused(handle):
                    self._granting[handle] = unlocked
                    try:
                        return await self._obtain_locked(handle, session)
                    finally:
                        del self._granting[handle]

    async def _obtain_locked(self, handle: int, session: int) -> Grant:
        if handle >= FIRST_ALIAS or self._state.is_in_snapshot(handle):
            return await self._copy_on_write(handle)
        if self._state.tables.chunks.is_in_backup(handle) and (
            copy := await self._copy_for_backup(handle)
        ):
            return copy
        grant = self._valid(handle)
        writer = session if self._state.writers.lacks(handle, session) else 0
        if grant is not None:
            if writer and self._state.chunk(handle) is not None:
                await self._driver.perform(AddWriter(writer, [handle]))
            return grant
        for _ in range(ATTEMPTS):
            grant = await self._attempt_grant(handle, writer)
            if grant is not None:
                self.record(handle, grant)
                return grant
        raise TideError(Code.UNAVAILABLE, f"{name_of(handle)} keeps being truncated: try again")

    async def _copy_for_backup(self, handle: int) -> Grant | None:
        """Copy a chunk that a backup pins. None: write it in place, because its data is lost, or
        because the pins were given up for lack of space."""
        chunk = self._state.chunk(handle)
        assert chunk is not None
        if self._choice.is_damaged(handle) or (
            self._servers.is_lost(handle) and not await self._lost.is_found(chunk, handle)
        ):
            return None
        try:
            return await self._copy_on_write(handle)
        except TideError as error:
            if error.code is not Code.NO_SPACE:
                raise
        await self._driver.perform(EndPins(self._state.totals.applied_index, FOR_SPACE))
        return None

    # --- chunks that do not exist yet --------------------------------------------------------

    def place_fresh(self, reservation: Reservation) -> Grant:
        """Choose the servers of a reserved chunk that is still unwritten."""
        grant = self._place(reservation.handle)
        reservation.version = grant.version
        reservation.servers = grant.servers
        self.record(reservation.handle, grant)
        return grant

    def _place(self, handle: int) -> Grant:
        servers = self._choice.choose(handle, self._failed.pop(handle, set()))
        grant = Grant(self._versions.next(), tuple(servers), fresh=True)
        for server in servers:
            # Servers do not report a newly created chunk. A server that lacks it replies NO_CHUNK
            # to the next request.
            self._servers.holds(server, handle, Replica(grant.version, clean=True))
        return grant

    # --- new grants --------------------------------------------------------------------------

    async def _attempt_grant(self, handle: int, writer: int) -> Grant | None:
        """Attempt one grant. Return None if a concurrent truncation has invalidated it."""
        await self._cut_uncommitted(handle)
        await self.record_loss(handle)
        chunk = self._state.chunk(handle)
        reservation = self._reservations.of(handle)
        if chunk is None and reservation is None:
            raise TideError(Code.LAYOUT_CHANGED, f"{name_of(handle)} is deleted")
        cut = self._state.pending_truncation_of(handle)
        if (
            chunk is not None
            and self._servers.is_lost(handle)
            and not await self._lost.is_found(chunk, handle)
        ):
            return await self._recreate_lost(handle, chunk.cut)
        version = self.next_version(handle)  # above the version that a search has used
        if chunk is not None:
            candidates = [server.server for server in self._servers.good(handle, chunk.version)]
            version_min = chunk.version
        else:
            assert reservation is not None
            candidates, version_min = self._candidates_of(reservation)
        request = SetVersion(handle, version_min, version, cut)
        accepted, absent, outdated = await self._take(request, candidates)
        if reservation is not None and chunk is None and not accepted:
            # Its servers are not awaited if they are down: the writer still has all the data.
            if candidates and not (absent or outdated):
                # A server that does not reply may have the chunk.
                raise self._choice.too_few(handle, 0)
            await self._replicas.delete(handle, version_min - 1, outdated)
            return self.place_fresh(reservation)
        had_enough = len(accepted) >= self._choice.minimum(handle)
        request, accepted = await self.reconcile(request, accepted)
        if had_enough and 0 < len(accepted) < self._choice.minimum(handle):
            # A replica refuses its copy.
            taken = VersionOutcome(accepted, absent, outdated)
            accepted += await self._copy_elsewhere(request, taken, candidates)
            request, accepted = await self.reconcile(request, accepted)
        version = ChunkVersion(request.version)
        self._choice.check_enough(handle, len(accepted))
        rotation = handle % len(accepted)
        grant = Grant(version, tuple(accepted[rotation:] + accepted[:rotation]))
        if reservation is not None:
            # Set before the entry is logged: a Commit proposed after it is given this version.
            reservation.version = grant.version
            reservation.servers = grant.servers
        return grant if await self.log_version(request, writer) else None

    async def _cut_uncommitted(self, handle: int) -> None:
        """Have the grant discard the data beyond the end of the file, which was written but not
        committed, perhaps by a dead client. The truncation is logged first, so that a later Commit
        of that data fails."""
        chunk = self._state.chunk(handle)
        if chunk is not None and chunk.cut == NO_CUT and self._state.has_end_of_file(handle):
            await self._driver.perform(CutTail(handle))

    async def _recreate_lost(self, handle: int, cut: int) -> Grant | None:
        """Recreate a lost chunk. It reads as zeros wherever it is not written again."""
        grant = self._place(handle)
        log.warning("%s is lost: no server has it any more. It is created again", name_of(handle))
        request = SetVersion(handle, 0, grant.version, cut)
        return grant if await self.log_version(request) else None

    def _candidates_of(self, reservation: Reservation) -> tuple[list[int], int]:
        """The servers that may hold an uncommitted chunk, and its lowest valid version."""
        holders = [s for s in self._servers.holders(reservation.handle) if s.connected]
        handle = reservation.handle
        version_min = reservation.version or max(
            (server.replicas[handle].version for server in holders), default=0
        )
        found = {s.server for s in holders if s.replicas[handle].version >= version_min}
        named = {server for server in reservation.servers if self._servers.is_up(server)}
        return sorted(found | named), version_min

    async def _take(self, request: SetVersion, candidates: Sequence[int]) -> VersionOutcome:
        """Set the version on enough replicas for a write.

        Replicas that were not reported as failed come first, then new replicas on other servers.
        The failed replicas are the last resort: the writes that they missed were never
        acknowledged.
        """
        failed = self._failed.get(request.handle, set())
        minimum = self._choice.minimum(request.handle)
        preferred = [server for server in candidates if server not in failed]
        taken = await self._replicas.set_version(request, preferred)
        if 0 < len(taken.accepted) < minimum:
            taken.accepted.extend(await self._copy_elsewhere(request, taken, candidates))
        if len(taken.accepted) < minimum:
            last_resort = [server for server in candidates if server in failed]
            retried = await self._replicas.set_version(request, last_resort)
            taken.accepted.extend(retried.accepted)
            taken.absent.extend(retried.absent)
            taken.outdated.extend(retried.outdated)
            if taken.accepted and len(taken.accepted) < minimum:
                taken.accepted.extend(await self._copy_elsewhere(request, taken, candidates))
        if len(taken.accepted) >= minimum:
            self._failed.pop(request.handle, None)
        taken.accepted.sort()
        return taken

    async def _copy_elsewhere(
        self, request: SetVersion, taken: VersionOutcome, candidates: Sequence[int]
    ) -> list[int]:
        """Create the replicas that a write still needs. Return their servers."""
        targets = self._choice.choose_more(request.handle, taken, candidates)
        return await self._replicas.copy(request.handle, request.version, taken.accepted, targets)

    # --- steps on a locked chunk that `settling.py` uses too ---------------------------------

    async def record_loss(self, handle: int) -> None:
        """Log that all usable replicas may have lost data that clients have cached. A new version
        makes the replicas clean, so a later leader could not tell."""
        chunk = self._state.chunk(handle)
        if chunk is None or chunk.in_doubt:  # no client has read it since an invalidation
            return
        if self._servers.is_unclean(handle, chunk.version):
            await self._driver.perform(AddWriter(FAULT, [handle]))

    def next_version(self, handle: int) -> ChunkVersion:
        """Allocate and record the next version to send to the replicas."""
        if len(self._taken) >= GRANTS_REMEMBERED:
            del self._taken[next(iter(self._taken))]
        self._taken[handle] = version = self._versions.next()
        return version

    async def reconcile(
        self, request: SetVersion, accepted: list[int], *, is_unclean: bool = False
    ) -> tuple[SetVersion, list[int]]:
        """Make the replicas that have accepted a version identical, if they may differ.

        Then advance the version until no unresponsive server can have it. Every server at a version
        must have all writes at that version.
        """
        handle = request.handle
        chunk = self._state.chunk(request.handle)
        if chunk is not None and (is_unclean or chunk.in_doubt or self._state.writers.of(handle)):
            version, accepted = await self._replicas.reconcile(
                handle, ChunkVersion(request.version), self._versions.next(), accepted
            )
            request = replace(request, version=version)
        while accepted and self._replicas.may_be_accepted_unanswered(
            request.handle, request.version
        ):
            request = replace(request, version_min=request.version, version=self._versions.next())
            accepted = (await self._replicas.set_version(request, accepted)).accepted
        return request, accepted

    async def log_version(self, request: SetVersion, writer: int = 0) -> bool:
        """Log the version. Return False if a concurrent truncation has invalidated it."""
        handle = request.handle
        try:
            await self._driver.perform(GrantChunk(handle, request.version, request.cut, writer))
        except TideError as error:
            if error.code is Code.NO_CHUNK and handle in self._reservations:
                return True  # the chunk is not committed yet
            if error.code is Code.NO_CHUNK:
                raise TideError(Code.LAYOUT_CHANGED, f"{name_of(handle)} is deleted") from None
            raise
        self._servers.changed.add(handle)  # replicas without this version are now stale
        chunk = self._state.chunk(handle)
        return chunk is None or (chunk.cut == NO_CUT and chunk.cut_version < request.version)
