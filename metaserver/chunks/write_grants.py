"""Issues write grants: the version at which a chunk may be written, and its chain of servers.

See GFS section 3.1. A new version is first accepted by every reachable replica, *then* logged,
*then* given to a client. A grant is valid until a replica fails or disconnects; the next grant
omits the servers that were reported as failed. A chunk is locked with ``exclusively`` while it is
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
from ...fs.ids import ROOT, ChunkVersion, ServerId, server_name
from ...fs.messages.chunk import Origin, SetVersion
from ...fs.ports.randomness import Randomness
from ..replication.driver import Driver
from ..state.entries import AddWriter, CutTail, EndPins, GrantChunk
from ..state.machine import State
from ..state.records import FIRST_ALIAS, ChunkRecord
from ..state.tables.chunk_writers import FAULT
from ..state.tables.chunks import NO_CUT
from ..state.tables.recovery import FOR_SPACE
from .locations import Chunkservers, Replica
from .placement import place
from .replicas import ChunkserverConnections, Replicas, VersionOutcome, name_of
from .reservations import Reservation, Reservations, VersionCounter

GRANTS_REMEMBERED = 100_000
ATTEMPTS = 3
"""The number of attempts at a grant that concurrent truncations invalidate."""
FULL_ATTEMPTS = 4
"""The number of grants that may fail on full servers before the client gets NO_SPACE."""

log = logging.getLogger(__name__)


class Grant(NamedTuple):
    """A write grant. The first server is the primary, and the others form the chain in order."""

    version: int
    servers: tuple[int, ...]
    fresh: bool = False
    """Whether the chunk is still unwritten, so that the first writer creates it."""


class Grants:
    """All grants of one leader."""

    def __init__(
        self,
        state: State,
        driver: Driver,
        servers: Chunkservers,
        connections: ChunkserverConnections,
        reservations: Reservations,
        versions: VersionCounter,
        randomness: Randomness,
        replicas_min: int,
        copy_on_write: Callable[[int], Awaitable[Grant]],
    ) -> None:
        """``copy_on_write`` clones a chunk that is shared: see `copy_on_write.py`."""
        self._state = state
        self._driver = driver
        self._servers = servers
        self.replicas = Replicas(servers, connections)
        self._reservations = reservations
        self._versions = versions
        self._randomness = randomness
        self._replicas_min = replicas_min
        self._grants: dict[int, Grant] = {}
        self._users: dict[int, set[int]] = {}
        """By chunk, the sessions that may write under its grant."""
        self._by_server: dict[int, set[int]] = {}
        """By server, the chunks whose grant names it."""
        self._failed: dict[int, set[int]] = {}
        """By chunk, the servers that were reported as failed since the last grant."""
        self._refused_as_full: dict[int, int] = {}
        """By chunk, how many attempts since the last grant have failed on a full server."""
        self._taken: dict[int, int] = {}
        """By chunk without a grant, the newest version that was sent to its replicas."""
        self._locked: dict[int, trio.Event] = {}
        self._floor = 0
        """Grants at or below this version are invalid."""
        self._paused: trio.Event | None = None
        self._pauses = 0
        self._granting: dict[int, trio.Event] = {}
        """The locks of the chunks whose grants are in progress."""
        self._copy_on_write = copy_on_write

    def wanted(self, handle: int) -> int:
        """The replica count of the volume of a chunk or an alias."""
        chunk = self._state.tables.chunks.record_or_alias(handle)
        reservation = self._reservations.of(handle)
        if chunk is not None:
            if not self._state.tables.volumes.exists(chunk.volume):  # clones may still share it
                return self._state.replica_count_for(handle, chunk)
            return self._state.replica_count_of(chunk.volume)
        return self._state.replica_count_of(ROOT if reservation is None else reservation.volume)

    def minimum(self, handle: int) -> int:
        """The number of replicas that a write needs."""
        return min(self.wanted(handle), self._replicas_min)

    # --- valid grants ------------------------------------------------------------------------

    def known(self, handle: int) -> Grant | None:
        """The valid grant of a chunk, or None if a new grant is needed."""
        return None if handle in self._locked or self.is_paused else self._valid(handle)

    def is_busy(self, handle: int) -> bool:
        """Whether a grant or a copy of the chunk is in progress."""
        return handle in self._locked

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
        self._refused_as_full.pop(handle, None)
        self.replicas.dropped(handle)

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

    # --- during snapshot creation ------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        """Whether grants to clients are suspended."""
        return self._paused is not None

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[ChunkVersion]:
        """Suspend new grants and end the existing ones. Yields a version above all existing grants.
        Pauses may overlap."""
        resumed = self._paused = trio.Event() if self._paused is None else self._paused
        self._pauses += 1
        try:
            for unlocked in list(self._granting.values()):  # they may truncate or replace chunks
                await unlocked.wait()
            yield self._versions.next()
        finally:
            self._floor = self._versions.next()
            self._pauses -= 1
            if not self._pauses:
                self._paused = None
                resumed.set()

    # --- one grant of a chunk at a time ------------------------------------------------------

    @asynccontextmanager
    async def exclusively(self, handle: int) -> AsyncIterator[None]:
        """Lock the chunk, so that no other grant of it is created or given to a client."""
        while (other := self._locked.get(handle)) is not None:
            await other.wait()
        unlocked = self._locked[handle] = trio.Event()
        try:
            yield
        finally:
            del self._locked[handle]
            unlocked.set()

    async def obtain(self, handle: int, session: int = 0) -> Grant:
        """Get or create the grant of an alias, or of a chunk that is in a file or reserved.
        Concurrent callers share the grant.
        ``session``, unless 0, is recorded as a writer.

        Raises UNAVAILABLE while too few replicas are reachable, LAYOUT_CHANGED if the chunk is
        deleted, and NO_SPACE if too few servers have space for it.
        """
        while True:
            while self._paused is not None:
                await self._paused.wait()
            async with self.exclusively(handle):
                if not self.is_paused:
                    self._granting[handle] = self._locked[handle]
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
        if self._is_damaged(handle) or (
            self.is_lost(handle) and not await self._is_found(chunk, handle)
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
        reservation.version, reservation.servers = grant.version, grant.servers
        self.record(reservation.handle, grant)
        return grant

    def _place(self, handle: int) -> Grant:
        servers = self._choose(handle, self._failed.pop(handle, set()))
        grant = Grant(self._versions.next(), tuple(servers), fresh=True)
        for server in servers:
            # Servers do not report a newly created chunk. A server that lacks it replies NO_CHUNK
            # to the next request.
            self._servers.holds(server, handle, Replica(grant.version, clean=True))
        return grant

    def is_lost(self, handle: int) -> bool:
        """Whether all chunkservers are up and none has a replica.

        This happens to a chunk that was never synced if its machines lose power.
        """
        return not self._servers.holders(handle) and self.have_all_reported()

    def check_reachable(self, handle: int) -> None:
        """Raise NO_REPLICA if a chunk must wait for its own servers, unlike other chunks."""
        handle = self._state.tables.chunks.data_of(handle)
        chunk = self._state.chunk(handle)
        if chunk is None or self._servers.good(handle, chunk.version) or self.is_lost(handle):
            return
        if len(self._servers.up()) >= self.minimum(handle):
            raise TideError(Code.NO_REPLICA, f"no chunkserver with {name_of(handle)} is up")

    def have_all_reported(self) -> bool:
        """Whether all chunkservers are up and have reported their chunks. A failed disk counts as
        unreported."""
        if any(server.has_failed_disk for server in self._servers.all()):
            return False
        known = {*self._state.chunkservers(), *(server.server for server in self._servers.all())}
        return bool(known) and self._servers.have_reported(known)

    def _choose(self, handle: int, avoided: set[int]) -> list[int]:
        wanted, minimum = self.wanted(handle), self.minimum(handle)
        up, remaining = self._servers.up(), self._servers.not_draining()
        others = [server for server in remaining if server.server not in avoided]
        for candidates in (others, remaining, up):
            chosen = place(
                [server.candidate for server in candidates], wanted, self._randomness.below
            )
            if len(chosen) >= minimum:
                return chosen
        if len(up) < minimum:
            raise TideError(
                Code.UNAVAILABLE,
                f"{len(up)} chunkservers are up, a write needs {minimum}",
            )
        raise TideError(
            Code.NO_SPACE,
            f"{len(chosen)} of {len(up)} chunkservers have space for a chunk, a write needs"
            f" {minimum}: delete something, or add disks or servers",
        )

    # --- new grants --------------------------------------------------------------------------

    async def _attempt_grant(self, handle: int, writer: int) -> Grant | None:
        """Attempt one grant. Return None if a concurrent truncation has invalidated it."""
        await self._truncate_tail(handle)
        await self._record_loss(handle)
        chunk = self._state.chunk(handle)
        reservation = self._reservations.of(handle)
        if chunk is None and reservation is None:
            raise TideError(Code.LAYOUT_CHANGED, f"{name_of(handle)} is deleted")
        cut = self._state.pending_truncation_of(handle)
        if chunk is not None and self.is_lost(handle) and not await self._is_found(chunk, handle):
            return await self._recreate_lost(handle, chunk.cut)
        version = self._next_version(handle)  # above the version that a search has used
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
                raise self._too_few(handle, 0)  # a server that does not reply may have the chunk
            await self.replicas.delete(handle, version_min - 1, outdated)
            return self.place_fresh(reservation)
        had_enough = len(accepted) >= self.minimum(handle)
        request, accepted = await self._reconcile(request, accepted)
        if had_enough and 0 < len(accepted) < self.minimum(handle):  # a replica refuses its copy
            taken = VersionOutcome(accepted, absent, outdated)
            accepted += await self._copy_elsewhere(request, taken, candidates)
            request, accepted = await self._reconcile(request, accepted)
        version = ChunkVersion(request.version)
        self.check_enough(handle, len(accepted))
        rotation = handle % len(accepted)
        grant = Grant(version, tuple(accepted[rotation:] + accepted[:rotation]))
        if reservation is not None:
            # Set before the entry is logged: a Commit proposed after it is given this version.
            reservation.version, reservation.servers = grant.version, grant.servers
        return grant if await self._log(request, writer) else None

    async def _reconcile(
        self, request: SetVersion, accepted: list[int], *, is_unclean: bool = False
    ) -> tuple[SetVersion, list[int]]:
        """Make the replicas that have accepted a version identical, if they may differ.

        Then advance the version until no unresponsive server can have it. Every server at a version
        must have all writes at that version.
        """
        handle, chunk = request.handle, self._state.chunk(request.handle)
        if chunk is not None and (is_unclean or chunk.in_doubt or self._state.writers.of(handle)):
            version, accepted = await self.replicas.reconcile(
                handle, ChunkVersion(request.version), self._versions.next(), accepted
            )
            request = replace(request, version=version)
        while accepted and self.replicas.may_be_accepted_unanswered(
            request.handle, request.version
        ):
            request = replace(request, version_min=request.version, version=self._versions.next())
            accepted = (await self.replicas.set_version(request, accepted)).accepted
        return request, accepted

    async def _truncate_tail(self, handle: int) -> None:
        """Have the grant discard the data beyond the end of the file, which was written but not
        committed, perhaps by a dead client. The truncation is logged first, so that a later Commit
        of that data fails."""
        chunk = self._state.chunk(handle)
        if chunk is not None and chunk.cut == NO_CUT and self._state.has_end_of_file(handle):
            await self._driver.perform(CutTail(handle))

    async def search(self, handle: int) -> bool:
        """Query all servers for a chunk that none has reported. Return whether the result is
        conclusive: the chunk is then either found or lost.

        A chunk is unreported if it was created after its server's report.
        """
        async with self.exclusively(handle):
            chunk = self._state.chunk(handle)
            if chunk is not None and self.is_lost(handle):
                try:
                    await self._is_found(chunk, handle)
                except TideError:
                    return False
        return True

    async def _is_found(self, chunk: ChunkRecord, handle: int) -> bool:
        """Whether a server has a chunk that none has reported. Raises UNAVAILABLE if a server that
        does not reply may have it."""
        request = SetVersion(handle, chunk.version, self._versions.next(), NO_CUT)
        up = [server.server for server in self._servers.up()]
        taken = await self.replicas.set_version(request, up, quietly=True)
        if not taken.accepted and len(taken.absent) + len(taken.outdated) < len(up):
            raise self._too_few(handle, 0)
        return bool(taken.accepted)

    async def check_not_lost(self, handle: int, chunk: ChunkRecord) -> None:
        """Raise DEVICE_ERROR if no server has a locked chunk."""
        if self.is_lost(handle) and not await self._is_found(chunk, handle):
            detail = "is on no chunkserver, and all of them are up: its data is lost"
            raise TideError(Code.DEVICE_ERROR, f"{name_of(handle)} {detail}")

    async def _recreate_lost(self, handle: int, cut: int) -> Grant | None:
        """Recreate a lost chunk. It reads as zeros wherever it is not written again."""
        grant = self._place(handle)
        log.warning("%s is lost: no server has it any more. It is created again", name_of(handle))
        request = SetVersion(handle, 0, grant.version, cut)
        return grant if await self._log(request) else None

    def mark_written(self, handle: int) -> None:
        """Record that the chunk has been written, so that its grant is not fresh."""
        grant = self._grants.get(handle)
        if grant is not None and grant.fresh:
            self._grants[handle] = grant._replace(fresh=False)

    async def _log(self, request: SetVersion, writer: int = 0) -> bool:
        """Log the grant. Return False if a concurrent truncation has invalidated it."""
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
        failed, minimum = self._failed.get(request.handle, set()), self.minimum(request.handle)
        taken = await self.replicas.set_version(request, [s for s in candidates if s not in failed])
        if 0 < len(taken.accepted) < minimum:
            taken.accepted.extend(await self._copy_elsewhere(request, taken, candidates))
        if len(taken.accepted) < minimum:
            late = await self.replicas.set_version(request, [s for s in candidates if s in failed])
            taken.accepted.extend(late.accepted)
            taken.absent.extend(late.absent)
            taken.outdated.extend(late.outdated)
            if taken.accepted and len(taken.accepted) < minimum:
                taken.accepted.extend(await self._copy_elsewhere(request, taken, candidates))
        if len(taken.accepted) >= minimum:
            self._failed.pop(request.handle, None)
        taken.accepted.sort()
        return taken

    def _next_version(self, handle: int) -> ChunkVersion:
        """Allocate and record the next version to send to the replicas."""
        if len(self._taken) >= GRANTS_REMEMBERED:
            del self._taken[next(iter(self._taken))]
        self._taken[handle] = version = self._versions.next()
        return version

    async def fence(self, handle: int, version_min: int) -> tuple[ChunkVersion, list[int]]:
        """Give all good replicas of a locked chunk a new version. Return it and the servers that
        have it.

        Old layouts then cannot write the chunk: a chain acknowledges nothing if one of its servers
        has a newer version. The version need not be logged, and replicas that are down stay good.
        """
        self.forget(handle)
        try:
            await self._record_loss(handle)
        except TideError:
            return ChunkVersion(version_min), []
        version = self._next_version(handle)
        sources = [server.server for server in self._servers.good(handle, version_min)]
        taken = await self.replicas.set_version(
            SetVersion(handle, version_min, version, NO_CUT), sources
        )
        self._note_origin(handle, version)
        return version, taken.accepted

    async def copy_fenced(self, handle: int, version: int, sources: list[int], target: int) -> bool:
        """Copy a chunk after ``fence``. Return whether that has succeeded."""
        copied = await self.replicas.copy(handle, version, sources, [target])
        self._note_origin(handle, version)
        return bool(copied)

    def _note_origin(self, handle: int, version: int) -> None:
        """Only the restore of a backup needs an origin. During a recovery hold, the logged version
        may not be that of the last write."""
        chunk, tables = self._state.chunk(handle), self._state.tables
        if chunk and tables.pins.covers(handle) and not tables.recoveries.lost_versions:
            self.replicas.note_origin(handle, Origin(version, chunk.version))

    async def equalize(self, handle: int, version_min: int) -> tuple[ChunkVersion, list[int]]:
        """Like ``fence``, and also make the replicas identical."""
        is_unclean = self._is_unclean(handle, version_min)
        version, servers = await self.fence(handle, version_min)
        request = SetVersion(handle, version_min, version, NO_CUT)
        request, servers = await self._reconcile(request, servers, is_unclean=is_unclean)
        return ChunkVersion(request.version), servers

    def is_unsettled(self, handle: int, chunk: ChunkRecord) -> bool:
        """Whether the replicas may differ, and no writer will make them identical."""
        return (
            chunk.in_doubt
            or self._is_unclean(handle, chunk.version)
            or self.is_interrupted(handle, chunk.version)
        )

    def is_interrupted(self, handle: int, version: int) -> bool:
        """Whether the write floor of a snapshot may have stopped a write between two replicas. A
        writer with leases has finished its writes before the snapshot."""
        state = self._state
        if version > state.write_floor:
            return False
        writers = map(state.session, state.writers.of(handle))
        return any(writer is None or not writer.leases for writer in writers) and (
            state.is_in_snapshot(handle) or state.tables.chunks.is_in_backup(handle)
        )

    def _is_unclean(self, handle: int, version_min: int) -> bool:
        good = self._servers.good(handle, version_min)
        return any(
            not holder.replicas[handle].clean and handle not in holder.damaged for holder in good
        )

    async def _record_loss(self, handle: int) -> None:
        """Log that all usable replicas may have lost data that clients have cached. A new version
        makes the replicas clean, so a later leader could not tell."""
        chunk = self._state.chunk(handle)
        if chunk is None or chunk.in_doubt:  # no client has read it since an invalidation
            return
        if self._state.writers.are_recorded and self._is_unclean(handle, chunk.version):
            await self._driver.perform(AddWriter(FAULT, [handle]))

    async def settle(self, handle: int) -> None:
        """Fence late writes to an unsettled chunk, make its replicas identical, and log the result.

        Readers wait for this, so one replica suffices unless a better one may return. Data
        past the end of the file is cut by the next grant, or when the file grows.
        """
        async with self.exclusively(handle):
            chunk = self._state.chunk(handle)
            if chunk is not None and self.is_unsettled(handle, chunk) and not self.is_lost(handle):
                await self.settle_locked(handle)

    async def settle_locked(self, handle: int) -> tuple[ChunkVersion, list[int]]:
        """Settle a locked chunk that exists. Return the logged version and its servers."""
        chunk = self._state.chunk(handle)
        assert chunk is not None
        version, servers = await self.equalize(handle, chunk.version)
        self._check_none_awaited(handle)
        if not servers:
            raise TideError(Code.UNAVAILABLE, f"{name_of(handle)} has no intact replica")
        for server in servers:
            self._servers.holds(server, handle, Replica(version, clean=True))
        await self._log(SetVersion(handle, chunk.version, version, NO_CUT))
        return version, servers

    async def exclude_others(self, handle: int, version: int, servers: Sequence[int]) -> list[int]:
        """Make the replicas of a locked, settled chunk stale, except on these servers. Return the
        servers that are current; none if nothing was logged."""
        request = SetVersion(handle, version, self._next_version(handle), NO_CUT)
        accepted = (await self.replicas.set_version(request, servers)).accepted
        if accepted:
            await self._log(request)
        return accepted

    def _check_none_awaited(self, handle: int) -> None:
        """Call before a version is logged, which makes the replicas of all other servers stale."""
        chunk = self._state.chunk(handle)
        if chunk is not None and (awaited := self._servers.awaited(handle, chunk.version)):
            names = ", ".join(server_name(ServerId(server)) for server in awaited)
            detail = f"{name_of(handle)} waits for chunkserver {names}, whose replica may be better"
            raise TideError(Code.UNAVAILABLE, detail)

    def _is_damaged(self, handle: int) -> bool:
        """Whether all servers are up, and every current replica is damaged."""
        chunk = self._state.chunk(handle)
        good = [] if chunk is None else self._servers.good(handle, chunk.version)
        return bool(good) and handle in good[0].damaged and self.have_all_reported()

    async def _copy_elsewhere(
        self, request: SetVersion, taken: VersionOutcome, candidates: Sequence[int]
    ) -> list[int]:
        """Create the replicas that a write still needs. A target's existing replica may be replaced
        if the server is not a candidate or has reported the replica as stale."""
        sources = taken.accepted
        count = self.minimum(request.handle) - len(sources)
        retained = set(candidates) - set(taken.outdated) - set(taken.absent)
        spare = [server for server in self._servers.not_draining() if server.server not in retained]
        beside = [server.site for server in self._servers.up() if server.server in sources]
        targets = place(
            [server.candidate for server in spare], count, self._randomness.below, beside=beside
        )
        return await self.replicas.copy(request.handle, request.version, sources, targets)

    def check_enough(self, handle: int, count: int) -> None:
        """Raise UNAVAILABLE if ``count`` replicas are too few for a write, or NO_SPACE if full
        servers are the cause."""
        self._check_none_awaited(handle)
        if count < self.minimum(handle):
            raise self._too_few(handle, count)
        self._refused_as_full.pop(handle, None)

    def _too_few(self, handle: int, count: int) -> TideError:
        detail = (
            f"{count} replicas of {name_of(handle)} can be written at the moment, a write needs"
            f" {self.minimum(handle)}"
        )
        if self._is_damaged(handle):
            return TideError(Code.BAD_CHECKSUM, f"{detail}: all replicas are damaged")
        if self.replicas.was_refused_as_full(handle):
            self._refused_as_full[handle] = self._refused_as_full.get(handle, 0) + 1
        is_refused = self._refused_as_full.get(handle, 0) >= FULL_ATTEMPTS
        if is_refused or self._lacks_space_for_replicas(handle):
            self._refused_as_full.pop(handle, None)
            return TideError(Code.NO_SPACE, f"{detail}: delete something, or add disks or servers")
        return TideError(Code.UNAVAILABLE, detail)

    def _lacks_space_for_replicas(self, handle: int) -> bool:
        """Whether a chunk has too few replicas, all servers are up, and the other servers are
        full."""
        chunk = self._state.chunk(handle)
        if chunk is None or not self.have_all_reported():
            return False
        good = self._servers.good(handle, chunk.version)
        others = [
            chunkserver.candidate
            for chunkserver in self._servers.not_draining()
            if chunkserver not in good
        ]
        missing = self.minimum(handle) - len(good)
        return bool(good) and sum(candidate.has_space for candidate in others) < missing <= len(
            others
        )
