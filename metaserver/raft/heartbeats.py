"""A leader's rounds of heartbeats: they prove that it leads, and for how long. Pure.

Ongaro's thesis: a leader that reaches no majority steps down (section 6.2); a majority that answers
a round proves that the leader still led when the round began (6.4), and grants a lease (6.4.1).
"""

from collections import deque
from collections.abc import Mapping

from .contract import Timing
from .membership import Membership
from .replication import Follower


class Rounds:
    """Numbered rounds of heartbeats, and which ones a majority has answered."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the last one that has begun."""
        self.confirmed_ns: int | None = None
        """When the last one began that a majority has answered. Only rises."""
        self._open: deque[tuple[int, int]] = deque()
        """(number, when it began) of those that no majority has answered yet; both rise."""

    def begin(self, now_ns: int) -> int:
        """The number of a new one."""
        self.last += 1
        self._open.append((self.last, now_ns))
        return self.last

    def confirm(self, number: int) -> None:
        """A majority has answered that one, and so those before it."""
        while self._open and self._open[0][0] <= number:
            self.confirmed_ns = self._open.popleft()[1]


def lease_ns(timing: Timing, vote_timeout_ns: int) -> int:
    """How long a lease lasts from the beginning of its round: as long as no voter that answered
    gives its vote to another, by the slowest of clocks (thesis section 6.4.1). ``vote_timeout_ns``:
    of the least patient voter."""
    return max(0, vote_timeout_ns - vote_timeout_ns // timing.drift_parts - timing.drift_ns)


class Heartbeats:
    """When the next round is due, and what the answers to earlier ones prove."""

    def __init__(
        self,
        server: int,
        followers: Mapping[int, Follower],
        membership: Membership,
        timing: Timing,
        now_ns: int,
    ) -> None:
        """``followers``: all other members, kept up to date by the leader."""
        self._server = server
        self._followers = followers
        self._membership = membership
        self._timing = timing
        self._rounds = Rounds()
        self.due_ns = now_ns
        """When the next round is due."""
        self._lease_ns = 0
        self._excused_ns = now_ns
        """No follower is blamed for silence before this time."""
        self._excused_heard_ns = -1

    @property
    def last_round(self) -> int:
        return self._rounds.last

    def begin_round(self, now_ns: int) -> int:
        """The number of the round that begins."""
        self.due_ns = now_ns + self._timing.heartbeat_ns
        return self._rounds.begin(now_ns)

    def confirm_rounds(self) -> int:
        """The last round that a majority has answered."""
        number = self._membership.agreed(self._answered_round)
        self._rounds.confirm(number)
        return number

    def _answered_round(self, server: int) -> int:
        return self._rounds.last if server == self._server else self._followers[server].round

    # --- the lease -------------------------------------------------------------------------------

    @property
    def lease_until_ns(self) -> int:
        """Until then a majority gives its votes to no other member; 0: nothing is proved yet."""
        began_ns = self._rounds.confirmed_ns
        return 0 if began_ns is None else began_ns + self._lease_ns

    def measure_lease(self) -> None:
        """Set the lease by the least patient voter, as each has a configuration of its own. A voter
        that does not tell its patience counts as patient as this member."""
        own_ns = self._timing.election_min_ns
        voters = (self._followers.get(one) for one in self._membership.voters)
        told_ns = [one.vote_timeout_ns for one in voters if one is not None and one.vote_timeout_ns]
        self._lease_ns = lease_ns(self._timing, min([own_ns, *told_ns]))

    # --- contact with a majority -----------------------------------------------------------------

    def _quorum_heard_ns(self, now_ns: int) -> int:
        """When a majority was heard last."""

        def heard_ns(server: int) -> int:
            if server == self._server:
                return now_ns
            follower = self._followers[server]
            return max(follower.heard_ns, follower.since_ns)

        return self._membership.agreed(heard_ns)

    def has_lost_quorum(self, now_ns: int) -> bool:
        """Whether no majority has answered for a shortest election time-out (thesis section 6.2).

        A process that was paused gets that time once, to read what was answered meanwhile.
        """
        heard_ns = self._quorum_heard_ns(now_ns)
        late_ns = now_ns - max(heard_ns, self._excused_ns) - self._timing.election_min_ns
        if late_ns < 0:
            return False
        if late_ns > self._timing.heartbeat_ns and heard_ns != self._excused_heard_ns:
            self._excused_ns, self._excused_heard_ns = now_ns, heard_ns
            return False
        return True

    def deadline_ns(self, now_ns: int) -> int:
        """When the next round is due, or the majority counts as lost."""
        quorum_ns = max(self._quorum_heard_ns(now_ns), self._excused_ns)
        return min(self.due_ns, quorum_ns + self._timing.election_min_ns)
