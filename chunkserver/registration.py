"""Registers the chunkserver with the leader, and sends heartbeats and chunk reports.

The leader sends its own requests over the same connection. When the connection ends, the
chunkserver searches for the leader again.
"""

import logging
from collections.abc import Sequence
from typing import NamedTuple

import trio

from ..fs.discovery.leader_search import LeaderSearch
from ..fs.discovery.leader_watch import Leader
from ..fs.discovery.members import Members
from ..fs.discovery.members_file import MembersFile
from ..fs.errors import Code, TideError
from ..fs.internal_errors import internal_errors
from ..fs.limits import REPORT_CHUNKS_PER_MESSAGE
from ..fs.messages.chunk import Heartbeat, Register, ReportChunks
from ..fs.messages.disks import ReportDisks
from ..fs.messages.locations import ServerAddress
from ..fs.ports import Ports
from ..fs.rpc.handshake import Identity
from ..fs.rpc.peer import Handler, Peer
from .capabilities import CapabilityCheck
from .damage import PendingReports
from .disks.disk_set import DiskSet
from .leader_fence import TermFence
from .write_floor import WriteFloor

log = logging.getLogger(__name__)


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
        capabilities: CapabilityCheck | None,
        labels: tuple[str, ...],
    ) -> None:
        self._ports = ports
        self._identity = identity
        self._metaservers = metaservers
        self._pid = pid
        self._floor = floor
        self._capabilities = capabilities
        self._labels = labels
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

    # --- the connection to the leader ----------------------------------------------------------

    async def run(self, location: ServerAddress, handler: Handler) -> None:
        """Run until cancelled. ``handler`` answers the requests of the metaserver."""
        members = Members(self._metaservers, location.host)
        members.leader_term = self._fence.term
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._pending.complete, self._store)
            search = LeaderSearch(self._ports, self._identity, members, handler, tasks)
            await search.use(MembersFile(self._ports.disk, location.server, self._metaservers))

            async def register(leader: Leader) -> _Registration:
                return await self._register(leader.peer, location)

            while True:
                registration = await search.find(register)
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

    async def _register(self, peer: Peer, location: ServerAddress) -> _Registration:
        total_bytes, free_bytes = self._store.space()
        with self._fence.registering(peer):
            request = Register(location, self._pid, total_bytes, free_bytes, self._labels)
            answer = await peer.call(request)
            await self._fence.accept(peer, answer.term)
            await self._floor.set(answer.floor)
            self._floor.confirm_leader()
        if self._capabilities is not None:
            self._capabilities.set_keys(answer.keys, answer.retired)
        log.info("registered with %s, which leads in term %d", peer.name, answer.term)
        return _Registration(peer, answer.heartbeat_ms)

    async def _report_until_disks_change(self, registration: _Registration) -> None:
        """Send reports and heartbeats. Raises TideError when the leader is unreachable. Returns
        when replicas have appeared or disappeared with a disk, which requires a new
        registration."""
        peer, pause_s = registration.peer, registration.heartbeat_ms / 1000
        self._pending.begin()
        listed: set[int] | None = set()
        changes = self._store.changes
        while self._store.changes == changes:
            await self._report_disks(peer)
            if listed is not None:
                listed = await self._report_all(peer, listed, pause_s)
                self._reported_to = peer if listed is None else None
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
            some = handles[start : start + REPORT_CHUNKS_PER_MESSAGE]
            last = complete and start + len(some) == len(handles)
            if self._store.creation_floor is None:  # the failed disk must be reported first
                return listed
            await peer.call(ReportChunks(self._store.reports(some), last))
            if trio.current_time() >= next_beat:
                await self._send_heartbeat(peer)
                next_beat = trio.current_time() + pause_s
        return None if complete else listed.union(handles)

    async def _report_disks(self, peer: Peer) -> None:
        if not self._disks.has_table:
            return
        changes, after_loss = self._store.changes, self._store.creation_floor is None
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
        try:
            await peer.call(Heartbeat(total_bytes, free_bytes, wall_ns, internal_errors()))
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
        changed, self._pending.changed_chunks = self._pending.changed_chunks, {}
        reports = self._store.reports(changed)
        if reports:
            await peer.call(ReportChunks(reports, last=False))
