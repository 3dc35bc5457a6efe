"""Promises on the connections: a reply makes them, and a Recall on the same connection ends them.

A connection keeps its order, so a Recall arrives behind every reply that made the promise. (A
Recall that waits for a credit lets later replies pass. The client gives up their promises as well,
and only this side still counts on them, which does no harm.)
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

import msgspec
import trio

from ...fs.errors import Code, TideError
from ...fs.limits import (
    CONFIRMED_MAX,
    DOWNGRADED_MIN,
    LEASES_RECALLED_AT_ONCE,
    RECALL_TIMEOUT_MS,
)
from ...fs.messages.base import Message
from ...fs.messages.leases import Downgrade, Nodes, Recall
from ...fs.rpc.peer import Peer
from ..replication.pause_aware_clock import PauseAwareClock
from ..state.machine import State
from .connections import SessionConnections
from .leases import Leases, PendingRecall
from .read_write_sets import reply_set
from .session_manager import SessionManager

_MS = 10**6

log = logging.getLogger(__name__)


class RecallStatistics:
    """What GetMetrics tells of recalls: those of this process, in all terms that it led."""

    def __init__(self) -> None:
        self.leases = Leases()
        """Those of the last term that this member led."""
        self.sent = 0
        self.answered = 0
        self.longest_ns = 0
        self.sessions_ended = 0

    def values(self, *, leads: bool) -> dict[str, float]:
        return {
            "promises_held": self.leases.count if leads else 0,
            "recalls_waiting": self.leases.pending_count if leads else 0,
            "recalls_sent_total": self.sent,
            "recalls_answered_total": self.answered,
            "recall_longest_ms": self.longest_ns // _MS,
            "recall_sessions_ended_total": self.sessions_ended,
        }


class Recalls:
    """Makes the promises of one leader, and recalls them."""

    def __init__(
        self,
        state: State,
        sessions: SessionManager,
        connections: SessionConnections,
        clock: PauseAwareClock,
        statistics: RecallStatistics,
    ) -> None:
        self._state = state
        self._sessions = sessions
        self._connections = connections
        self._clock = clock
        self._statistics = statistics
        self._leases = statistics.leases = sessions.leases
        self._leased_to: set[int] = set()
        """The sessions that want promises, since they were last opened or resumed."""

    # --- sessions ----------------------------------------------------------------------------

    def begin(self, session: int) -> None:
        """A session that wants promises continues on a new connection. It holds none there: it does
        not rely on what it was told on the old one."""
        self._leases.end(session)
        self._leased_to.add(session)

    def end(self, session: int) -> None:
        """The session is over: it holds nothing, and changes that wait for it continue."""
        self._leased_to.discard(session)
        self._leases.end(session)

    def session_on(self, peer: Peer) -> int:
        """The session on this connection, if it wants promises; else 0."""
        session = self._connections.session_on(peer)
        return session if session in self._leased_to else 0

    def wants_leases(self, session: int) -> bool:
        """Whether the session wants promises, connected or not."""
        return session in self._leased_to

    # --- promising ---------------------------------------------------------------------------

    def leased(self, peer: Peer, reply: Message) -> Message:
        """``reply``, marked as promised if that is possible. Send it at once: a later Recall must
        come behind it."""
        session = self._connections.session_on(peer)
        if session not in self._leased_to:
            return reply
        inodes = reply_set(reply)
        if not inodes:
            return reply
        grace_period = self._sessions.grace_period
        if grace_period.others_may_have_leases(session) and grace_period.may_know(session, inodes):
            return reply  # a session that is missing may hold it exclusively
        if self.make_space(len(inodes)) and self._leases.lease(session, inodes):
            return msgspec.structs.replace(reply, leased=True)
        return reply

    def confirmed(self, session: int, inodes: list[int]) -> Nodes:
        """The answer to a Confirm: the inodes that can be promised at once."""
        found = []
        for inode in inodes[:CONFIRMED_MAX]:
            record = self._state.tables.inodes.get(inode)
            if record is not None and self._leases.may_lease(session, inode):
                found.append(record.attributes())
        return Nodes(found)

    def make_space(self, more: int) -> bool:
        """Recall the oldest promises if so many more do not fit; whether they fit then. A promise
        is not counted any more as soon as it is recalled, so there is nothing to wait for."""
        if self._leases.lacks_space(more):
            self.send(self._leases.recall_oldest(LEASES_RECALLED_AT_ONCE))
        return not self._leases.lacks_space(more)

    # --- recalling ---------------------------------------------------------------------------

    def send(self, recalls: Iterable[PendingRecall]) -> None:
        """Send what the table has just recalled. A session without a connection cannot be asked:
        its recall is complete when it resumes or ends."""
        for recall in recalls:
            self._send(recall, self._clock.now_ns())

    async def wait_complete(self, recalls: Iterable[PendingRecall]) -> None:
        """Return when each of them is answered, or not needed any more."""
        left = set(recalls)
        if not left:
            return
        complete = trio.Event()

        def one_is(recall: PendingRecall) -> None:
            left.discard(recall)
            if not left:
                complete.set()

        for recall in list(left):
            recall.then(one_is)
        await complete.wait()

    async def downgrade(self) -> None:
        """Have sessions with many exclusive promises give up those that they do not use. Nobody may
        get a new one meanwhile, except on what it creates."""
        async with trio.open_nursery() as nursery:
            for session, inodes in self._leases.exclusive_by_session().items():
                peer = self._connections.peer_of(session)
                if peer is not None and len(inodes) >= DOWNGRADED_MIN:
                    nursery.start_soon(self._downgrade, session, peer, inodes)

    async def _downgrade(self, session: int, peer: Peer, inodes: list[int]) -> None:
        try:
            reply = await peer.call(Downgrade(), timeout_ms=RECALL_TIMEOUT_MS)
        except TideError:  # such as a client that does not know the request: they are recalled
            return
        if self._connections.peer_of(session) is peer:
            kept = set(reply.kept)
            self._leases.downgrade(session, (one for one in inodes if one not in kept))

    def _send(self, recall: PendingRecall, now_ns: int) -> None:
        recall.then(lambda _: self._note_duration(now_ns))
        peer = self._connections.peer_of(recall.session)
        if peer is not None:
            self._ask(recall, peer, now_ns)

    def _ask(self, recall: PendingRecall, peer: Peer, now_ns: int) -> None:
        def done(outcome: Message | TideError, payload: memoryview) -> None:
            if isinstance(outcome, TideError):
                self._failed(recall, peer, now_ns, outcome)
            else:
                self._statistics.answered += 1
                self._leases.complete(recall)

        self._statistics.sent += 1
        peer.post(
            Recall(list(recall.inodes)),
            timeout_ms=self._sessions.session_leases.lease_ms,
            done=done,
        )

    def _failed(self, recall: PendingRecall, peer: Peer, sent_ns: int, error: TideError) -> None:
        """The session resumes on a new connection, and holds nothing there; or its time is up."""
        if recall.is_complete or peer.closed:
            return
        if error.code is Code.BUSY:  # it is alive, and cannot commit yet what it has written
            self._ask(recall, peer, self._clock.now_ns())
            return
        waited_ms = (self._clock.now_ns() - sent_ns) // _MS
        if waited_ms < self._sessions.session_leases.lease_ms:
            peer.close(f"it failed to give up promises: {error}")
            return
        log.warning(
            "session %d has not answered a Recall of %d inodes for %d ms, its lease: it is revoked",
            recall.session,
            len(recall.inodes),
            waited_ms,
        )
        self._statistics.sessions_ended += 1
        self._sessions.session_leases.revoke(recall.session)
        peer.close("its session is revoked: it did not answer a Recall within its lease")

    def _note_duration(self, since_ns: int) -> None:
        waited_ns = self._clock.now_ns() - since_ns
        self._statistics.longest_ns = max(self._statistics.longest_ns, waited_ns)
