"""The state of a member: term, vote, log, configuration and role (Raft figure 2). Does no I/O.

``core.Member`` shares this object among its parts.
"""

from .contract import Begin, HardState, Role
from .election_timer import ElectionTimer
from .leadership import Leadership
from .log import RaftLog
from .membership import Membership
from .outbox import Outbox
from .read_index import FollowerReads


class MemberState:
    """The state of one member, and the transitions of its role and term."""

    def __init__(self, begin: Begin) -> None:
        self.server = begin.server
        self.timing = begin.timing
        self.now_ns = begin.now_ns
        """The time of the driver's latest call."""
        self.hard_state = begin.hard_state
        """The term never decreases; at most one vote is cast in a term (section 5.2)."""
        self.stored_hard_state = begin.hard_state
        """The hard state on disk. ``outbox.messages`` wait until it equals ``hard_state``."""
        if begin.terms.last_term > begin.hard_state.term:
            # A snapshot was installed, and the process ended before its term was stored.
            self.hard_state = HardState(begin.terms.last_term, 0)
        self.log = RaftLog(begin.terms, begin.applied_index)
        self.membership = Membership(
            begin.server,
            begin.configuration,
            begin.later,
            index=begin.applied_index if begin.logged else 0,
        )
        self.role = Role.FOLLOWER
        self.leader_id = 0
        """The leader of this term; 0: unknown."""
        self.leadership: Leadership | None = None
        """The leader's state; None in any other role."""
        self.timer = ElectionTimer(begin.timing, begin.below, begin.now_ns)
        self.forwarded_reads = FollowerReads(begin.timing, begin.now_ns)
        """Reads for which this member queries the leader."""
        self.outbox = Outbox(begin.server)

    @property
    def term(self) -> int:
        return self.hard_state.term

    def adopt_term(self, term: int) -> None:
        """Become a follower in a higher term, with no vote cast."""
        assert term > self.term, (term, self.term)
        self.become_follower(0)
        # A leader of the new term may replace the records that the queued replies acknowledge.
        self.outbox.retract_acknowledgements()
        self.hard_state = HardState(term, 0)

    def become_follower(self, leader_id: int) -> None:
        """Follow ``leader_id`` (0: the leader is unknown)."""
        if self.leader_id != leader_id:
            self.outbox.reads += self.forwarded_reads.fail()
        if self.leadership is not None:
            self.leadership.fail_reads()
            self.leadership = None
            self.timer.leadership_ended(self.now_ns)
            self.timer.reset(self.now_ns)
        self.role = Role.FOLLOWER
        self.leader_id = leader_id

    def leader_heard(self, leader_id: int) -> None:
        """Record that a message of this term's leader has arrived."""
        if self.leader_id != leader_id or self.role is not Role.FOLLOWER:
            self.become_follower(leader_id)
        self.timer.leader_heard(leader_id, self.now_ns)

    def become_leader(self) -> None:
        """Become the leader after winning an election."""
        assert self.hard_state == self.stored_hard_state == HardState(self.term, self.server)
        self.role = Role.LEADER
        self.leader_id = self.server
        self.leadership = Leadership(
            self.server,
            self.term,
            self.log,
            self.membership,
            self.timing,
            self.outbox,
            self.now_ns,
        )

    def step_down_if_due(self) -> None:
        """Become a follower if ``Leadership.must_step_down`` is set."""
        if self.leadership is not None and self.leadership.must_step_down:
            self.become_follower(0)

    def check_invariants(self) -> None:
        """Assert the invariants that the docstrings of the fields state."""
        log = self.log
        term = self.term
        assert log.applied_index <= log.commit_index <= log.last_index
        assert log.last_index == log.terms.last_index
        assert log.stable_index + len(log.unstable) == log.last_index
        assert not log.unstable or log.unstable[0].index == log.stable_index + 1
        assert log.last_term <= term, "a record has a future term"
        assert self.membership.index <= log.last_index
        stored = self.stored_hard_state
        assert stored.term <= term
        assert stored.term < term or stored.vote in (0, self.hard_state.vote)
        assert (self.leadership is not None) == (self.role is Role.LEADER)
        assert (self.leader_id == self.server) == (self.role is Role.LEADER)
        if self.leadership is not None:
            assert self.hard_state == (term, self.server) == stored
            self.leadership.check_invariants()
