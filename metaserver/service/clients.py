"""Answers the requests about client sessions: to list them, to evict one, and after a return.

An evicted client may use its cached data and its locks until it learns of the eviction or its
session lease expires. So the session is only refused at first, and ends at the earlier of these
moments. A client shows that it has learned of the eviction: when its ``ResumeSession`` is refused,
it drops its cached state and sends ``OpenSession`` on the same connection.
"""

import heapq
import logging
from itertools import islice

from msgspec.structs import replace

from ...fs.errors import Code, ErrorData, TideError
from ...fs.limits import SILENT_SESSION_MS
from ...fs.messages.base import Done
from ...fs.messages.clients import (
    CLIENTS_LISTED_MAX,
    ClientSession,
    ClientSessions,
    EvictClient,
    FileClient,
    FileClients,
    ListClients,
    ListFileClients,
)
from ...fs.messages.meta import CheckHistory, HistoryChecked, Position
from ...fs.replicated_limits import NAME_MAX_BYTES
from ...fs.rpc.peer import Peer
from ..sessions.leases import NO_SESSION
from ..state.entries import EndSession, NameTerm
from ..state.keys import NUMBER_MAX
from ..state.read_requests import Answer
from ..state.records import SessionRecord
from .leader import Leader

EVICTIONS_REMEMBERED = 1_000
"""Clients of older evictions learn only that their session has expired."""
_MS = 10**6


log = logging.getLogger(__name__)


class ClientAdministration:
    """Client administration under one leader."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._sessions = leader.sessions
        self._leases = leader.sessions.leases
        self._open_files = leader.sessions.open_files
        self._silence = leader.silence
        self._evicted: dict[int, None] = {}
        """The evicted sessions, the oldest eviction first."""
        self._refused_on: dict[Peer, int] = {}
        """The evicted session that was last refused on a connection."""

    def list_all(self, request: ListClients) -> Answer:
        """Answer a ``ListClients``."""
        count = max(1, min(request.count, CLIENTS_LISTED_MAX))
        table = self._leader.state.tables.sessions
        after = min(request.after, NUMBER_MAX)
        records = heapq.merge(
            table.all(after), (silent.record for silent in table.silent.all(after))
        )
        found = list(islice(records, count + 1))
        described = [self._described(record) for record in found[:count]]
        return Answer(ClientSessions(described, end=len(found) <= count))

    def list_for_file(self, request: ListFileClients) -> Answer:
        """Answer a ``ListFileClients``."""
        state = self._leader.state
        inode = request.inode
        if len(request.name) > NAME_MAX_BYTES:
            raise TideError(Code.INVALID, "the name is too long")
        if request.name:
            inode = state.resolve(inode, request.name)
        opened = {*self._open_files.holders(inode)}
        recalled = {recall.session: recall for recall in self._leases.pending(NO_SESSION, (inode,))}
        leased = {*self._leases.holders(inode), *recalled}
        found = sorted(session for session in leased | opened if session > request.after)
        clients = []
        for session in found[:CLIENTS_LISTED_MAX]:
            record = state.tables.sessions.holder(session)
            recall = recalled.get(session)
            is_exclusive = recall is not None and inode in recall.exclusive
            clients.append(
                FileClient(
                    session=session,
                    host="" if record is None else record.host,
                    pid=0 if record is None else record.pid,
                    has_lease=session in leased,
                    has_write_lease=is_exclusive or self._leases.is_exclusive_to(session, inode),
                    recalled=recall is not None,
                    is_open=session in opened,
                )
            )
        return Answer(FileClients(clients, end=len(found) <= CLIENTS_LISTED_MAX))

    async def evict(self, request: EvictClient) -> Answer:
        """Answer an ``EvictClient``. A silent session has ended before the reply."""
        session = request.session
        record = self._leader.state.tables.sessions.holder(session)
        if record is not None:
            if session not in self._evicted:
                log.warning(
                    "session %d of %r (pid %d) is evicted", session, record.host, record.pid
                )
                self._evicted[session] = None
                if len(self._evicted) > EVICTIONS_REMEMBERED:
                    del self._evicted[next(iter(self._evicted))]
            self._sessions.revoke(session)
            self._silence.exclude(session)
            if peer := self._leader.connections.peer_of(session):
                peer.close(_sentence(session))
            if session in self._leader.state.tables.sessions.silent:
                await self._leader.driver.perform(EndSession(session, expired=True))
        return Answer(Done())

    def check_not_evicted(self, peer: Peer, session: int) -> None:
        """Raise SESSION_EXPIRED, naming the eviction, if a client tries to resume an evicted
        session."""
        if session in self._evicted:
            if not peer.closed:
                self._refused_on[peer] = session
            raise TideError(
                Code.SESSION_EXPIRED, _sentence(session), data=ErrorData(is_evicted=True)
            )

    def opening(self, peer: Peer) -> None:
        """End the evicted session of a client that opens a new one, and so has stopped relying on
        it."""
        if session := self._refused_on.pop(peer, 0):
            self._sessions.expire_now(session)

    def disconnected(self, peer: Peer) -> None:
        """Forget a closed connection."""
        self._refused_on.pop(peer, None)

    def _described(self, record: SessionRecord) -> ClientSession:
        leader = self._leader
        session = record.session
        tables = leader.state.tables
        now_ns = leader.clock.now_ns()
        peer = leader.connections.peer_of(session)
        session_leases = self._sessions.session_leases
        principal = None if peer is None else peer.principal
        number = tables.sessions.machine(session) if principal is None else principal.number
        access = leader.state.access(number) if number else None
        described = ClientSession(
            session=session,
            host=record.host,
            pid=record.pid,
            access="" if access is None else access.name,
            address="" if peer is None else peer.address,
            caches=record.leases,
            age_ms=max(0, leader.ports.clock.wall_ns() - record.started_ns) // _MS,
            idle_ms=session_leases.idle_ns(session, now_ns) // _MS,
            leases=self._leases.count_of(session),
            locks=tables.locks.count(session),
            open_files=self._open_files.count_of(session),
            ending=not session_leases.is_alive(session),
            lease_left_ms=session_leases.left_ns(session, now_ns) // _MS,
            release=self._sessions.client_release(session),
        )
        if session not in tables.sessions.silent:
            return described
        silent_ms = self._silence.age_ms(session)
        is_ending = self._silence.is_ending(session)
        return replace(
            described,
            idle_ms=described.idle_ms + silent_ms,
            ending=is_ending,
            lease_left_ms=0 if is_ending else max(0, SILENT_SESSION_MS - silent_ms),
            silent=True,
            held_bytes=leader.retained_files.sums().bytes_by_session.get(session, 0),
            protected_ms=self._silence.protected_ms(session),
        )


def _sentence(session: int) -> str:
    return f"session {session} was evicted by an administrator"


NAME_BYTES = 16


async def check_history(leader: Leader, request: CheckHistory) -> Answer:
    """Answer ``CheckHistory``."""
    tables = leader.state.tables
    totals = leader.state.totals
    if tables.terms.last_in(totals.applied_term) is None:
        try:
            await leader.driver.perform(NameTerm(leader.ports.randomness.bytes(NAME_BYTES)))
        except TideError as error:
            if error.code is not Code.NO_SPACE:  # a cluster with a full log stays readable
                raise
    recovery = tables.recoveries.last
    continues = tables.terms.continues(request.known, 0 if recovery is None else recovery.term)
    now = tables.terms.last_in(totals.applied_term) or Position()
    return Answer(HistoryChecked(continues, now))
