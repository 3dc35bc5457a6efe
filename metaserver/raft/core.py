"""The Raft protocol of one member: dispatches its inputs and collects its outputs. Sans-IO. Does no
I/O.

``Member`` composes the parts: ``MemberState`` (term, vote, log, role), which the other parts share,
``Election`` and, on the leader, a ``Leadership``.

Unqualified section numbers refer to Ongaro and Ousterhout, "In Search of an Understandable
Consensus Algorithm (Extended Version)"; the thesis is Ongaro's "Consensus: Bridging Theory and
Practice".
"""

from collections.abc import Sequence

from ...fs.errors import Code, TideError
from ...fs.messages.locations import ServerAddress
from ...fs.messages.raft import (
    Append,
    AppendReply,
    AskReadIndex,
    Configuration,
    Heartbeat,
    HeartbeatReply,
    RaftMessage,
    ReadIndex,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from .append_entries import append_entries
from .contract import (
    NS_PER_MS,
    Begin,
    Core,
    Envelope,
    FollowerProgress,
    ReadReady,
    Ready,
    Record,
    Role,
)
from .election import Election
from .leadership import Leadership
from .member_state import MemberState
from .read_index import Reader
from .validation import check_envelope, check_follows, check_reply, configurations_in


class Member(Core):
    """The implementation of ``Core``, which documents the methods."""

    def __init__(self, begin: Begin) -> None:
        self._state = MemberState(begin)
        self._election = Election(self._state)
        self._ready: Ready | None = None
        """The outstanding Ready."""
        if self._state.membership.always_sole:
            self._election.start(transfer=False)  # no other member can lead or hold a leader lease

    # --- state -----------------------------------------------------------------------------------

    @property
    def role(self) -> Role:
        state = self._state
        if state.role is Role.FOLLOWER and not state.membership.may_lead:
            return Role.LEARNER
        return state.role

    @property
    def term(self) -> int:
        return self._state.hard_state.term

    @property
    def leader(self) -> int:
        return self._state.leader_id

    @property
    def configuration(self) -> Configuration:
        return self._state.membership.current

    @property
    def next_index(self) -> int:
        return self._state.log.last_index + 1

    @property
    def commit_index(self) -> int:
        return self._state.log.commit_index

    @property
    def lease_until_ns(self) -> int:
        leadership = self._state.leadership
        return 0 if leadership is None else leadership.lease_until_ns

    @property
    def deadline_ns(self) -> int | None:
        state = self._state
        if state.leadership is not None:
            return state.leadership.deadline_ns(state.now_ns)
        deadlines = (state.timer.deadline_ns, state.forwarded_reads.deadline_ns)
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    @property
    def elections(self) -> int:
        return self._election.started

    def progress(self) -> dict[int, FollowerProgress]:
        leadership = self._state.leadership
        return {} if leadership is None else leadership.progress()

    # --- time ------------------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        state = self._state
        state.now_ns = now_ns
        if state.leadership is not None:
            state.leadership.tick(now_ns)
            state.step_down_if_due()
            return
        state.outbox.reads += state.forwarded_reads.tick(now_ns)
        if state.timer.expired(now_ns):
            self._election.time_out()

    # --- messages --------------------------------------------------------------------------------

    def step(self, envelope: Envelope, now_ns: int) -> None:
        state = self._state
        check_envelope(envelope, state.server)
        sender, _, message, records = envelope
        if state.membership.is_removed(sender) and not self._accepts_removed(sender):
            raise TideError(
                Code.INVALID, f"{sender:016x} was removed from the group; reformat it to join"
            )
        configurations = configurations_in(sender, records)
        self._check_contradictions(envelope)
        state.now_ns = now_ns
        term = state.hard_state.term
        if message.term < term:
            self._answer_stale(sender, message)
            return
        if isinstance(message, RequestVote):
            self._election.vote_requested(sender, message)
            return
        would_vote = isinstance(message, VoteReply) and message.pre and message.granted
        if message.term > term and not would_vote:
            state.adopt_term(message.term)
        if isinstance(message, Append):
            state.leader_heard(sender)
            reply = append_entries(state.log, state.membership, message, records, configurations)
            state.outbox.acknowledge(sender, reply)
        else:
            self._dispatch(sender, message)

    def disconnected(self, server: int) -> None:
        if server == self._state.leader_id:
            self._state.timer.leader_disconnected()

    def _accepts_removed(self, sender: int) -> bool:
        """Whether to accept messages from a removed member. It may be the leader until its removal
        is committed, or may still be receiving the record of its removal."""
        state = self._state
        if state.leadership is not None:
            return state.leadership.is_leaving(sender)
        return sender == state.leader_id

    def _check_contradictions(self, envelope: Envelope) -> None:
        state = self._state
        message = envelope.message
        terms_ahead = message.term - state.hard_state.term
        if isinstance(message, Append | Heartbeat):
            if terms_ahead >= 0:
                check_follows(envelope, state.log, 0 if terms_ahead else state.leader_id)
        elif state.leadership is not None and not terms_ahead:
            check_reply(envelope, state.log.last_index, state.leadership.last_round)

    def _dispatch(self, sender: int, message: RaftMessage) -> None:
        """Handle a message of the current term."""
        state = self._state
        match message:
            case Heartbeat():
                self._heartbeat(sender, message)
            case VoteReply():
                self._election.vote_received(sender, message)
            case AppendReply():
                if state.leadership is not None:
                    state.leadership.append_answered(sender, message, state.now_ns)
                    state.step_down_if_due()
            case HeartbeatReply():
                if state.leadership is not None:
                    state.leadership.heartbeat_answered(sender, message, state.now_ns)
            case TimeoutNow():
                self._election.timeout_now(sender)
            case AskReadIndex():
                if state.leadership is not None:
                    state.leadership.read(Reader(sender, message.token))
                else:
                    state.outbox.send(sender, ReadIndex(state.term, message.token, -1))
            case ReadIndex():
                answered = state.forwarded_reads.answered(message.token, message.index)
                state.outbox.reads += answered

    def _heartbeat(self, sender: int, message: Heartbeat) -> None:
        state = self._state
        state.leader_heard(sender)
        state.log.commit(message.commit_index)
        vote_timeout_ms = state.timing.election_min_ns // NS_PER_MS
        last_index = state.log.last_index
        reply = HeartbeatReply(state.term, message.round, last_index, vote_timeout_ms)
        state.outbox.send(sender, reply)

    def _answer_stale(self, sender: int, message: RaftMessage) -> None:
        """Reply with the current term to a sender in an older one, which then steps down (section
        5.1)."""
        term = self._state.term
        send = self._state.outbox.send
        match message:
            case RequestVote():
                send(sender, VoteReply(term, message.pre, False))
            case Append():
                send(sender, AppendReply(term, False, message.previous_index, 0, 0))
            case Heartbeat():
                send(sender, HeartbeatReply(term, message.round, self._state.log.last_index))
            case AskReadIndex():
                send(sender, ReadIndex(term, message.token, -1))

    # --- requests of the driver ------------------------------------------------------------------

    def propose(self, bodies: Sequence[bytes], now_ns: int) -> Sequence[Record]:
        self._state.now_ns = now_ns
        return self._own_leadership().propose(bodies)

    def change_members(
        self,
        voters: Sequence[int],
        learners: Sequence[int],
        places: Sequence[ServerAddress],
        now_ns: int,
    ) -> None:
        self._state.now_ns = now_ns
        self._own_leadership().change_members(voters, learners, places, now_ns)

    def transfer(self, server: int, now_ns: int) -> None:
        self._state.now_ns = now_ns
        self._own_leadership().transfer(server, now_ns)

    def _own_leadership(self) -> Leadership:
        leadership = self._state.leadership
        leader_id = self._state.leader_id
        if leadership is None:
            detail = f"{leader_id:016x} leads" if leader_id else "the leader is unknown"
            raise TideError(Code.NOT_LEADER, detail)
        return leadership

    def read(self, token: int, now_ns: int) -> None:
        state = self._state
        state.now_ns = now_ns
        if state.leadership is not None:
            state.leadership.read(Reader(state.server, token))
        elif state.leader_id:
            state.forwarded_reads.add(token)
        else:
            state.outbox.reads.append(ReadReady(token, None))

    # --- snapshots -------------------------------------------------------------------------------

    def wants_snapshot(self, index: int, term: int) -> bool:
        log = self._state.log
        return index > log.commit_index and log.terms.at(index) != term

    def restored(self, index: int, term: int, configuration: Configuration, now_ns: int) -> None:
        state = self._state
        assert self._ready is None, "a Ready is outstanding"
        assert state.leadership is None, "a leader has all committed records"
        assert self.wants_snapshot(index, term), (index, term, state.log.commit_index)
        state.now_ns = now_ns
        if term > state.term:
            state.adopt_term(term)
        state.outbox.retract_acknowledgements()
        state.log.restore(index, term)
        state.membership.restored(index, configuration)
        state.timer.reset(now_ns)
        if state.leader_id:
            state.outbox.send(state.leader_id, AppendReply(state.term, True, index, 0, 0))

    def dropped_prefix(self, first_index: int) -> None:
        log = self._state.log
        assert first_index <= log.applied_index + 1, (first_index, log.applied_index)
        log.terms.drop_before(first_index)

    # --- outputs ---------------------------------------------------------------------------------

    def ready(self) -> Ready | None:
        assert self._ready is None, "advance or abandon the previous Ready first"
        state = self._state
        log = self._state.log
        outbox = self._state.outbox
        if state.leadership is not None:
            state.leadership.prepare(state.now_ns)
        else:
            for request in state.forwarded_reads.due_requests(state.term, state.now_ns):
                outbox.send(state.leader_id, request)
        committed_index = self._committable_index
        changed = state.hard_state != state.stored_hard_state
        if not (changed or log.unstable or outbox or committed_index > log.applied_index):
            return None
        state.check_invariants()
        hard_state = state.hard_state if changed else None
        early, messages, reads = outbox.take_all()
        records = tuple(log.unstable)
        self._ready = Ready(early, hard_state, records, messages, committed_index, reads)
        return self._ready

    @property
    def _committable_index(self) -> int:
        """The index that may be applied once this Ready is durable: for a sole voter, the last
        one."""
        state = self._state
        if state.leadership is not None and state.membership.is_sole:
            return state.log.last_index
        return state.log.commit_index

    def advance(self, ready: Ready, now_ns: int) -> None:
        assert ready is self._ready, "not the outstanding Ready"
        self._ready = None
        state = self._state
        log = self._state.log
        state.now_ns = now_ns
        if ready.hard_state is not None:
            state.stored_hard_state = ready.hard_state
        log.stored(ready.records)
        log.commit(ready.committed_index)
        log.applied_index = ready.committed_index
        state.membership.committed(ready.committed_index)
        if state.leadership is not None:
            if log.commit_index < log.stable_index:
                state.leadership.advance_commit_index(now_ns)
            state.leadership.settle_membership(now_ns)
            state.step_down_if_due()
        elif state.role is Role.CANDIDATE and state.stored_hard_state == (state.term, state.server):
            self._election.own_vote_stored()

    def abandon(self, ready: Ready, now_ns: int) -> None:
        assert ready is self._ready, "not the outstanding Ready"
        self._ready = None
        state = self._state
        membership = self._state.membership
        state.now_ns = now_ns
        state.outbox.reads = [*ready.reads, *state.outbox.reads]
        state.outbox.messages = []  # messages queued meanwhile may refer to discarded records
        was_sole = membership.is_sole
        state.log.forget_unstable()
        membership.truncated_from(state.log.last_index + 1)
        if state.leadership is not None:
            state.leadership.unstable_forgotten(is_sole_voter=was_sole and membership.is_sole)
            if state.leadership.must_step_down:
                state.become_follower(0)
                if not membership.is_sole:
                    state.timer.defer(now_ns)
        state.timer.reset(now_ns)
