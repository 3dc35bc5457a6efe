"""Leader election: pre-vote, candidacy, and voting (section 5.2). Does no I/O.

Unqualified section numbers refer to the paper cited in ``core.py``. In the thesis: pre-vote,
section 9.6; withholding votes while a leader is active, 4.2.3; leadership transfer, 3.10.
"""

from ...fs.messages.raft import RequestVote, VoteReply
from .contract import TERM_MAX, HardState, Role
from .member_state import MemberState
from .membership import Membership


class Votes:
    """The votes of one election, or of the pre-vote before it."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._granted: set[int] = set()
        self._refused: set[int] = set()

    def count(self, voter: int, granted: bool) -> None:
        """Count the first reply of each voter. Replies of non-voters are ignored."""
        if voter in self._membership.voters and voter not in self._granted | self._refused:
            (self._granted if granted else self._refused).add(voter)

    @property
    def won(self) -> bool:
        return self._membership.is_majority(self._granted)

    @property
    def lost(self) -> bool:
        """Whether the voters that have not refused are less than a majority."""
        return not self._membership.is_majority(self._membership.voters - self._refused)


class Election:
    """Runs a member's own candidacies, and casts its votes in the elections of others."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self._votes = Votes(state.membership)
        """Valid only while this member is a pre-candidate or a candidate."""
        self.started = 0
        """The number of elections that this member has started."""

    # --- standing for election -------------------------------------------------------------------

    def time_out(self) -> None:
        """Handle an election timeout: no message of a leader has arrived."""
        state = self._state
        state.become_follower(0)
        if state.membership.may_lead:
            self._start_pre_vote()
        else:
            state.timer.stop()

    def _start_pre_vote(self) -> None:
        """Check whether an election can be won, without incrementing the term."""
        state = self._state
        state.role = Role.PRE_CANDIDATE
        state.timer.reset(state.now_ns)
        self._votes = Votes(state.membership)
        self._votes.count(state.server, True)
        if self._votes.won:
            self.start(transfer=False)
        else:
            self._request_votes(state.term + 1, pre=True, transfer=False)

    def start(self, *, transfer: bool) -> None:
        """Start an election in a new term. ``transfer``: the leader has requested it."""
        state = self._state
        if state.term >= TERM_MAX:
            state.become_follower(0)
            state.timer.reset(state.now_ns)
            return
        state.adopt_term(state.term + 1)
        state.hard_state = HardState(state.term, state.server)
        state.role = Role.CANDIDATE
        self.started += 1
        state.timer.reset(state.now_ns)
        self._votes = Votes(state.membership)  # its own vote counts once it is durable
        self._request_votes(state.term, pre=False, transfer=transfer)

    def _request_votes(self, term: int, *, pre: bool, transfer: bool) -> None:
        if term > TERM_MAX:
            return
        state = self._state
        message = RequestVote(term, state.log.last_index, state.log.last_term, pre, transfer)
        for voter in state.membership.peers:
            if voter in state.membership.voters:
                state.outbox.send(voter, message)

    def own_vote_stored(self) -> None:
        """Count the candidate's vote for itself, which has become durable."""
        self._votes.count(self._state.server, True)
        self._decide()

    def vote_received(self, sender: int, message: VoteReply) -> None:
        """Handle a voter's reply."""
        state = self._state
        if state.role is not (Role.PRE_CANDIDATE if message.pre else Role.CANDIDATE):
            return
        if message.granted and message.term != state.term + message.pre:
            return  # a vote in another election
        self._votes.count(sender, message.granted)
        self._decide()

    def _decide(self) -> None:
        state = self._state
        if self._votes.won:
            if state.role is Role.PRE_CANDIDATE:
                self.start(transfer=False)
            elif state.hard_state == state.stored_hard_state:  # otherwise once it is stored
                state.become_leader()
        elif self._votes.lost:
            state.become_follower(0)

    def timeout_now(self, sender: int) -> None:
        """Handle the leader's transfer of leadership to this member (thesis section 3.10)."""
        state = self._state
        follows = state.leadership is None and state.leader_id in (0, sender)
        if follows and state.membership.may_lead and state.timer.may_stand(state.now_ns):
            self.start(transfer=True)

    # --- voting ----------------------------------------------------------------------------------

    def vote_requested(self, sender: int, message: RequestVote) -> None:
        """Answer a request for a vote in this term or a higher one."""
        state = self._state
        has_leader = state.leadership is not None or state.timer.protects_leader(state.now_ns)
        if message.pre:
            granted = message.term > state.term and not has_leader and self._is_eligible(message)
            term = message.term if granted else state.term
            state.outbox.send(sender, VoteReply(term, True, granted))
            return
        if has_leader and not message.transfer:
            # Refuse without adopting the term (thesis section 4.2.3).
            state.outbox.send(sender, VoteReply(state.term, False, False))
            return
        if message.term > state.term:
            state.adopt_term(message.term)
        voted_for = state.hard_state.vote
        free = voted_for == sender or (not voted_for and not state.leader_id)
        granted = free and self._is_eligible(message)
        if granted:
            state.hard_state = HardState(state.term, sender)
            state.timer.reset(state.now_ns)
        state.outbox.send(sender, VoteReply(state.term, False, granted))

    def _is_eligible(self, message: RequestVote) -> bool:
        """Whether the candidate's log is at least as up-to-date as the local log (section 5.4.1).

        A member that considers itself a learner votes on request: a record that has not arrived yet
        may have made it a voter. A member that belongs to no group yet grants no vote.
        """
        state = self._state
        known = bool(state.membership.current.voters)
        return known and state.log.up_to_date(message.last_index, message.last_term)
