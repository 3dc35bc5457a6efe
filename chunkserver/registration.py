"""Registers the chunkserver with the leader, and sends heartbeats and chunk reports.

The leader sends its own requests over the same connection. When the connection ends, the
chunkserver searches for the leader again.

The leader replaces a damaged replica at the first report, after which its other damaged blocks
could not be found. A chunk with a damaged block is therefore read completely before it is reported.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import trio

from ..fs.discovery.leader_search import Leader, LeaderSearch
from ..fs.discovery.members import Members
from ..fs.discovery.members_file import MembersFile
from ..fs.errors import Code, TideError
from ..fs.internal_errors import internal_errors
from ..fs.limits import REPORT_CHUNKS_PER_MESSAGE
from ..fs.messages.chunk import Heartbeat, Register, ReportBad, ReportChunks, ReportLaterTerm
from ..fs.messages.chunkservers import CheckChunkservers, DownChunkservers
from ..fs.messages.disks import ReportDisks
from ..fs.messages.locations import ServerAddress
from ..fs.ports import Ports
from ..fs.releases import THIS_RELEASE
from ..fs.rpc.handshake import Identity
from ..fs.rpc.peer import Handler, Peer
from .capabilities import CapabilityCheck
from .disks.disk_set import DiskSet
from .disks.stores import Stores
from .fences import TermFence, WriteFloor
from .generation import Generation
from .parity.erasure_code import can_code
from .revocations import Revocations
from .storage.chunk import DamagedError
from .storage.verification import damaged_blocks

REPORT_AGAIN_S = 60.0
"""Suppresses repeated reports: a damaged block can be read often until its replica is replaced."""
REPORTED_CHUNKS_MAX = 1_000


log = logging.getLogger(__name__)


class DamagedBlock(NamedTuple):
    """One block of a replica."""

    handle: int
    version: int
    offset: int


class PendingReports:
    """The damaged blocks and the changed replicas that were not reported yet."""

    def __init__(self) -> None:
        self.due = trio.Event()
        """Set when the reporter must not wait for the next heartbeat."""
        self.changed_chunks: dict[int, None] = {}
        self._found: dict[DamagedBlock, None] = {}
        self._reported_s: dict[int, dict[int, float]] = {}
        """The time of the last report, by chunk handle and offset."""
        self._suspects: dict[int, None] = {}
        """The chunks that must still be read completely."""
        self._reading = 0
        self._suspected = trio.Event()

    def wake(self) -> None:
        self.due.set()

    def found(self, error: DamagedError) -> None:
        """Record a block that does not match its checksum."""
        block = DamagedBlock(error.handle, error.version, error.offset)
        reported_s = self._reported_s.get(block.handle, {}).get(block.offset, -REPORT_AGAIN_S)
        if block in self._found or trio.current_time() - reported_s < REPORT_AGAIN_S:
            return
        log.warning("%s", error)
        self._found[block] = None
        if block.handle != self._reading:
            self._suspects[block.handle] = None
            self._suspected.set()

    async def complete(self, stores: Stores) -> None:
        """Scan each suspect chunk for further damaged blocks, until cancelled."""
        while True:
            await self._suspected.wait()
            self._suspected = trio.Event()
            while self._suspects:
                self._reading = next(iter(self._suspects))
                try:
                    async with stores.using(self._reading) as store:
                        await damaged_blocks(store, self._reading)
                except TideError as error:
                    log.info("chunk %016x could not be read completely: %s", self._reading, error)
                del self._suspects[self._reading]
                self._reading = 0
                self.wake()

    def take(self) -> ReportBad | None:
        """Remove and return the next report, which covers one chunk. None if no report is ready."""
        handle = next(
            (block.handle for block in self._found if block.handle not in self._suspects), 0
        )
        if not handle:
            return None
        blocks = [block for block in self._found if block.handle == handle]
        for block in blocks:
            del self._found[block]
        if len(self._reported_s) >= REPORTED_CHUNKS_MAX:
            self._reported_s.clear()
        offsets = list(dict.fromkeys(block.offset for block in blocks))
        self._reported_s.setdefault(handle, {}).update(dict.fromkeys(offsets, trio.current_time()))
        version = max(block.version for block in blocks)
        return ReportBad(handle, version, offsets[0], tuple(offsets[1:]))

    def requeue(self, report: ReportBad) -> None:
        """Queue a report again that did not reach the leader."""
        for offset in (report.offset, *report.others):
            self._found[DamagedBlock(report.handle, report.version, offset)] = None

    def chunk_changed(self, handle: int) -> None:
        """Report a new or changed replica immediately, and forget its earlier damage."""
        self.changed_chunks[handle] = None
        self.wake()
        self._reported_s.pop(handle, None)
        for block in [block for block in self._found if block.handle == handle]:
            del self._found[block]

    def begin(self) -> None:
        """Forget which blocks were reported: the leader has changed, or has dropped the reports."""
        self.changed_chunks.clear()  # a registration reports all chunks
        self._reported_s.clear()


# --- registration --------------------------------------------------------------------------------


class _Registration(NamedTuple):
    peer: Peer
    heartbeat_ms: int


class Reporter:
    """Reports to the current leader."""

    def __init__(
        self,
        ports: Ports,
        identity: Identity,
        metaservers: Sequence[str],
        pid: int,
        disks: DiskSet,
        pending: PendingReports,
        fence: TermFence,
        floor: WriteFloor,
        generation: Generation,
        revocations: Revocations,
        capabilities: CapabilityCheck | None,
        labels: tuple[str, ...],
    ) -> None:
        self._ports = ports
        self._identity = identity
        self._metaservers = metaservers
        self._pid = pid
        self._floor = floor
        self._generation = generation
        self._revocations = revocations
        self._capabilities = capabilities
        self._labels = labels
        self._leader: Peer | None = None
        self._reported_to: Peer | None = None
        """The connection on which the last report of all replicas was completed."""
        self._disks = disks
        self._store = disks.stores
        self._fence = fence
        self._pending = pending
        pending.due = trio.Event()  # the first registration reports what the startup has found

    async def obstacle(self) -> str:
        """Why the leader cannot use all replicas of this server; empty if it can."""
        if self._reported_to is None or self._reported_to.closed:
            return "this chunkserver has not reported its replicas to a current leader"
        return ""

    async def check_others(self, request: CheckChunkservers) -> DownChunkservers:
        """Send the request to the leader, with a single attempt."""
        if self._leader is None:
            raise TideError(Code.DISCONNECTED, "this chunkserver has not registered yet")
        return await self._leader.call(request)

    # --- the connection to the leader ----------------------------------------------------------

    async def run(self, location: ServerAddress, handler: Handler) -> None:
        """Run until cancelled. ``handler`` answers the requests of the metaserver."""
        memory = MembersFile(self._ports.disk, location.server, self._metaservers)
        members = Members(self._metaservers, location.host, memory.learned)
        members.leader_term = self._fence.term
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._pending.complete, self._store)
            search = LeaderSearch(
                self._ports,
                self._identity,
                members,
                handler,
                tasks,
                on_error=lambda: None,
                on_outdated=lambda leader: tasks.start_soon(self._tell_later_term, leader),
            )
            await search.use(memory)

            async def register(leader: Leader) -> _Registration:
                return await self._register(leader.peer, location)

            while True:
                registration = await search.find(register)
                self._leader = registration.peer
                tasks.start_soon(self._wake_when_closed, registration.peer)
                try:
                    while True:
                        await self._report_until_disks_change(registration)
                        registration = await self._register(registration.peer, location)
                except TideError as error:
                    registration.peer.close(str(error))
                    log.warning("the connection ended: %s", error)

    async def _wake_when_closed(self, peer: Peer) -> None:
        await peer.wait_closed()
        self._pending.wake()

    def _request(self, location: ServerAddress) -> Register:
        total_bytes, free_bytes = self._store.space()
        return Register(
            location,
            self._pid,
            total_bytes,
            free_bytes,
            self._labels,
            self._generation.number,
            THIS_RELEASE,
            self._revocations.numbers,
            self._store.file_systems(),
            can_code(),
            self._generation.logged,
            self._revocations.changed,
            self._revocations.moves,
        )

    async def _tell_later_term(self, leader: Leader) -> None:
        """A member that really leads an earlier term has gone back in time."""
        if leader.term < self._fence.term:
            with suppress(TideError):
                await leader.peer.call(ReportLaterTerm(self._fence.term))

    async def _register(self, peer: Peer, location: ServerAddress) -> _Registration:
        with self._fence.registering(peer):
            while (answer := await peer.call(self._request(location))).later_generation:
                await self._generation.catch_up(peer, self._store, answer.later_generation)
            await self._fence.accept(peer, answer.term)
            await self._floor.set(answer.floor)
            self._generation.is_confirmed = True
            self._floor.confirm_leader()
        if self._capabilities is not None:
            self._capabilities.set_keys(answer.keys, answer.retired)
        if answer.keys is not None:
            await self._revocations.retain(answer.keys)
        await self._revocations.retain_moves(answer.moves)
        log.info("registered with %s, which leads in term %d", peer.name, answer.term)
        return _Registration(peer, answer.heartbeat_ms)

    async def _report_until_disks_change(self, registration: _Registration) -> None:
        """Send reports and heartbeats. Raises TideError when the leader is unreachable. Returns
        when replicas have appeared or disappeared with a disk, which requires a new
        registration."""
        peer = registration.peer
        pause_s = registration.heartbeat_ms / 1000
        self._pending.begin()
        listed: set[int] | None = set()
        changes = self._store.changes
        next_listing_s = 0.0
        while self._store.changes == changes:
            await self._report_disks(peer)
            # Each listing goes through all chunks, and requests can wake this loop often.
            is_due = self._store.is_indexed or trio.current_time() >= next_listing_s
            if listed is not None and is_due:
                listed = await self._report_all(peer, listed, pause_s)
                next_listing_s = trio.current_time() + pause_s
                self._reported_to = peer if listed is None else None
                if listed is None:
                    self._report_known_damage()
            await self._report_changes(peer)
            with trio.move_on_after(pause_s):
                await self._pending.due.wait()
            self._pending.due = trio.Event()
            await self._send_heartbeat(peer)

    async def _report_all(self, peer: Peer, listed: set[int], pause_s: float) -> set[int] | None:
        """Report all indexed chunks except those in ``listed``, which were reported before.

        A server with many chunks serves while it still reads their headers. Returns the chunks that
        were reported so far, or None when the report is complete.
        """
        complete = self._store.is_indexed
        handles = sorted(self._store.handles() - listed)
        next_beat = trio.current_time() + pause_s
        for start in range(0, max(len(handles), complete), REPORT_CHUNKS_PER_MESSAGE):
            batch = handles[start : start + REPORT_CHUNKS_PER_MESSAGE]
            last = complete and start + len(batch) == len(handles)
            if self._store.creation_floor is None:  # the failed disk must be reported first
                return listed
            await peer.call(ReportChunks(self._store.reports(batch), last))
            if trio.current_time() >= next_beat:
                await self._send_heartbeat(peer)
                next_beat = trio.current_time() + pause_s
        return None if complete else listed.union(handles)

    def _report_known_damage(self) -> None:
        """The leader forgets damage at each registration, and ignores that of unlisted replicas."""
        for disk in self._store.disks:
            for damage in disk.store.table.damaged.values():
                self._pending.requeue(ReportBad(damage.handle, damage.version, damage.offset))

    async def _report_disks(self, peer: Peer) -> None:
        if not self._disks.has_table:
            return
        changes = self._store.changes
        after_loss = self._store.creation_floor is None
        try:
            version = (await peer.call(ReportDisks(self._disks.status(), after_loss))).version
        except TideError as error:
            if error.code in (Code.BUSY, Code.UNAVAILABLE):
                return  # repeated with the next heartbeat
            raise
        if after_loss and self._store.changes == changes:
            self._store.creation_floor = version

    async def _send_heartbeat(self, peer: Peer) -> None:
        total_bytes, free_bytes = self._store.space()
        wall_ns = self._ports.clock.wall_ns()
        facts = internal_errors(), self._generation.number, self._store.lacks_inodes()
        progress = self._store.unindexed_chunks, self._disks.scrubs()
        shared = self._store.file_systems()
        heartbeat = Heartbeat(total_bytes, free_bytes, wall_ns, *facts, *progress, shared)
        try:
            self._generation.heard((await peer.call(heartbeat)).logged)
        except TideError as error:
            if error.code not in (Code.BUSY, Code.UNAVAILABLE):
                raise
            # The leader replied, so it is alive. It may be confirming its leadership.
            log.debug("%s: %s", peer.name, error)
        else:
            self._floor.confirm_leader()
            if self._capabilities is not None:
                self._capabilities.still_valid()

    async def _report_changes(self, peer: Peer) -> None:
        while (report := self._pending.take()) is not None:
            try:
                await peer.call(report)
            except TideError:
                self._pending.requeue(report)
                raise
        # When a report fails, the next registration reports all chunks.
        changed = self._pending.changed_chunks
        self._pending.changed_chunks = {}
        reports = self._store.reports(changed)
        if reports:
            await peer.call(ReportChunks(reports, last=False))
