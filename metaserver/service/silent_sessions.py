"""Answers the requests that concern silent sessions (`docs/design/outages.md`)."""

from collections.abc import Callable

from ...fs.errors import Code, TideError
from ...fs.messages.locks import ReclaimSession, TestLock
from ...fs.messages.meta import GetReply, StoredReply
from ...fs.rpc.peer import Peer
from ..sessions.coherence import Answered
from ..state.entries import InheritSession, RevokeLocks
from ..state.locks.queries import session_locks, silent_holders
from ..state.read_requests import READS, Answer
from .authorization import Authorization
from .leader import Leader


class SilentRequests:
    """These requests under one leader."""

    def __init__(self, leader: Leader, authorization: Authorization) -> None:
        self._state = leader.state
        self._driver = leader.driver
        self._sessions = leader.sessions
        self._silence = leader.silence
        self._authorization = authorization

    def get_reply(self, request: GetReply, peer: Peer) -> Answer:
        """Answer ``GetReply``."""
        table = self._state.tables.sessions
        session = request.session
        self._check_silent(session, peer)
        if table.replies_for(session) != self._machine(peer):
            return Answer(StoredReply(is_known=False))
        last = table.slot(session, request.slot)
        if last is not None and last.sequence > request.sequence:
            return Answer(StoredReply(is_known=False))
        if last is not None and last.sequence == request.sequence:
            return Answer(StoredReply(True, last.fields, last.code))
        if table.get(session) is not None:
            raise self._expire(session)
        return Answer(StoredReply(is_known=True))

    async def reclaim(self, request: ReclaimSession, peer: Peer) -> Answer:
        """Answer ``ReclaimSession``."""
        self._sessions.check_alive(request.session)
        if request.silent == request.session:
            raise TideError(Code.INVALID, f"session {request.session} cannot reclaim itself")
        self._authorization.check_continues(peer, request.session)
        self._sessions.renew(request.session)
        self._check_silent(request.silent, peer)
        table = self._state.tables.sessions
        silent = request.silent
        is_own = silent in table.silent and table.machine(silent) == self._machine(peer)
        if is_own and not self._silence.is_ending(request.silent):
            self._authorization.reclaiming(peer, request)
            await self._driver.perform(InheritSession(request.session, request.silent))
        return Answer(session_locks(self._state.tables, request.session))

    def test_lock(self, request: TestLock, again: Callable[[], Answered]) -> Answered:
        """Answer ``TestLock``. Its caller may conclude that the holder is dead, so a silent holder
        first loses its lock, unless that is protected. ``again`` repeats the request."""
        tables = self._state.tables
        if tables.sessions.silent and (holders := silent_holders(tables, request)):
            # A delayed test of a silent session revokes nothing.
            self._sessions.check_alive(request.session)
            return self._after(RevokeLocks(request.inode, holders), again)
        return READS[TestLock](self._state, request)

    async def _after(self, revocation: RevokeLocks, again: Callable[[], Answered]) -> Answer:
        await self._driver.perform(revocation)
        found = again()
        return found if isinstance(found, Answer) else await found

    def _machine(self, peer: Peer) -> int:
        access = self._authorization.limits(peer)
        return 0 if access is None else access.number

    def _check_silent(self, session: int, peer: Peer) -> None:
        """Raise BUSY until a session that its client has abandoned is silent."""
        table = self._state.tables.sessions
        is_own = table.get(session) is not None and table.machine(session) == self._machine(peer)
        if is_own and self._silence.applies_to(session):
            raise self._expire(session)

    def _expire(self, session: int) -> TideError:
        self._sessions.expire_now(session)
        return TideError(Code.BUSY, f"session {session} is being ended")
