"""Answers the requests that chunkservers send: registrations, reports and heartbeats.

`chunkservers.py` answers the requests of administrators about chunkservers.
"""

import logging

from ...fs.errors import Code, TideError
from ...fs.messages import chunk as chunk_messages
from ...fs.messages.base import Done
from ...fs.messages.disks import DISKS_MAX, DisksReported, ReportDisks
from ...fs.messages.hello import CHUNKSERVER
from ..state.read_requests import Answer
from .caller import Caller
from .incidents import Incident
from .leader import Leader

log = logging.getLogger(__name__)


class ChunkserverRequests:
    """Checks on which connection a chunkserver's request has arrived, and passes the request on to
    the chunk tables."""

    def __init__(self, leader: Leader) -> None:
        self._state = leader.state
        self._clock = leader.clock
        self._term = leader.term
        self._heartbeat_ms = leader.config.heartbeat
        self._chunks = leader.chunks
        self._connections = leader.chunks.connections
        self._reverted = leader.reverted_servers
        self._capabilities = leader.capabilities
        self._revocations = leader.revocations
        self._lost_moves = leader.lost_moves
        self._incidents = leader.incidents

    def register(self, request: chunk_messages.Register, caller: Caller) -> Answer:
        """Answer a ``Register``."""
        remote = caller.peer.remote
        place = request.place
        if remote.role != CHUNKSERVER or remote.server != place.server:
            raise TideError(
                Code.WRONG_ROLE,
                f"{remote.role} {remote.server:016x} cannot register {place.server:016x}",
            )
        later = self._chunks.register(caller.peer, request)
        self._revocations.reported(place.server, request.revoked, request.changed)
        self._lost_moves.reported(request.moves)
        keys = self._capabilities.keys
        retired = self._capabilities.retired
        floor = self._state.write_floor
        moves = tuple(self._state.tables.recoveries.moves.items())
        return Answer(
            chunk_messages.Registered(
                self._heartbeat_ms, self._term, keys, floor, retired, later, moves
            )
        )

    def report_later_term(self, request: chunk_messages.ReportLaterTerm, caller: Caller) -> Answer:
        """Answer a ``ReportLaterTerm``."""
        remote = caller.peer.remote
        if remote.role != CHUNKSERVER:
            raise TideError(Code.WRONG_ROLE, "only a chunkserver reports its term")
        if request.term > self._term:
            self._chunks.add_witness(remote.server)
        return Answer(Done())

    def report_chunks(self, request: chunk_messages.ReportChunks, caller: Caller) -> Answer:
        """Answer a ``ReportChunks``."""
        self._chunks.report(self._chunkserver(caller), request.chunks, last=request.last)
        return Answer(Done())

    def heartbeat(self, request: chunk_messages.Heartbeat, caller: Caller) -> Answer:
        """Answer a ``Heartbeat``."""
        server = self._chunkserver(caller)
        self._chunks.heartbeat(server, request)
        return Answer(chunk_messages.Heard(self._reverted.logged_mark(server)))

    def report_bad(self, request: chunk_messages.ReportBad, caller: Caller) -> Answer:
        """Answer a ``ReportBad``."""
        server = self._chunkserver(caller)
        handle = request.handle
        for offset in (request.offset, *request.others):
            log.warning("chunkserver %016x: bad block in chunk %016x at %d", server, handle, offset)
            self._incidents.note(Incident(self._clock.now_ns(), handle, server, offset))
        self._chunks.report_bad(server, request)
        return Answer(Done())

    def report_disks(self, request: ReportDisks, caller: Caller) -> Answer:
        """Answer a ``ReportDisks``."""
        server = self._chunkserver(caller)
        if len(request.disks) > DISKS_MAX:
            raise TideError(Code.TOO_LARGE, f"a chunkserver has at most {DISKS_MAX} disks")
        return Answer(DisksReported(self._chunks.report_disks(server, request)))

    async def verify(self, request: chunk_messages.VerifyReplicas, caller: Caller) -> Answer:
        """Answer a ``VerifyReplicas``."""
        if request.owner:
            self._chunkserver(caller)
        return Answer(await self._reverted.verify(caller.peer, request))

    async def end_verification(
        self, request: chunk_messages.EndVerification, caller: Caller
    ) -> Answer:
        """Answer an ``EndVerification``."""
        await self._reverted.end(caller.peer, request.unverified)
        return Answer(Done())

    def _chunkserver(self, caller: Caller) -> int:
        """The chunkserver that is registered on this connection. Raises INVALID if there is
        none."""
        server = caller.peer.remote.server
        # A delayed report on an old connection must not alter what the server has reported since.
        if self._connections.get(server) is not caller.peer:
            raise TideError(Code.INVALID, "register on this connection first")
        return server
