"""The leader's heartbeat rounds, which confirm its leadership and extend its lease. Does no I/O.

Ongaro's thesis: a leader that reaches no majority steps down (section 6.2). A majority that replies
to a round proves that the leader still led when the round began (6.4), and grants a leader lease
(6.4.1).
"""

from collections import deque
from collections.abc import Mapping

from .contract import Timing
from .membership import Membership
from .patience import Patience
from .replication import Follower


class Rounds:
    """Numbers the heartbeat rounds, and tracks which of them a majority has confirmed."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the latest round."""
        self.confirmed_ns: int | None = None
        """The start time of the latest confirmed round. It never decreases."""
        self._open: deque[tuple[int, int]] = deque()
        """(number, start time) of the unconfirmed rounds; both increase."""

    def begin(self, now_ns: int) -> int:
        """Start a round, and return its number."""
        self.last += 1
        self._open.append((self.last, now_ns))
        return self.last

    def confirm(self, number: int) -> None:
        """Record that a majority has confirmed this round, and thereby all earlier rounds."""
        while self._open and self._open[0][0] <= number:
            self.confirmed_ns = self._open.popleft()[1]


def lease_ns(timing: Timing, vote_timeout_ns: int) -> int:
    """Return the duration of a leader lease from the start of its round: the time for which every
    voter that replied withholds its vote, allowing for clock drift (thesis section 6.4.1).
    ``vote_timeout_ns`` is the shortest timeout of any voter."""
    return max(0, vote_timeout_ns - vote_timeout_ns // timing.drift_parts - timing.drift_ns)


class Heartbeats:
    """Schedules heartbeat rounds, and derives the leader lease and quorum loss from the replies."""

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
        self._patience = Patience(timing)
        self.due_ns = now_ns
        """When the next round is due."""
        self._lease_ns = 0
        self._grace_start_ns = now_ns
        """The silence of followers before this time is not counted."""
        self._grace_heard_ns = -1
        self._heard_ns = now_ns
        """The last contact with a majority, as of the last tick."""

    @property
    def last_round(self) -> int:
        return self._rounds.last

    def begin_round(self, now_ns: int) -> int:
        """Start a round, and return its number."""
        self.due_ns = now_ns + self._timing.heartbeat_ns
        return self._rounds.begin(now_ns)

    def confirm_rounds(self) -> int:
        """Return the latest round to which a majority has replied."""
        number = self._membership.agreed(self._answered_round)
        self._rounds.confirm(number)
        return number

    def _answered_round(self, server: int) -> int:
        return self._rounds.last if server == self._server else self._followers[server].round

    # --- the leader lease ------------------------------------------------------------------------

    @property
    def lease_until_ns(self) -> int:
        """Until this time a majority votes for no other member; 0: no round is confirmed yet."""
        began_ns = self._rounds.confirmed_ns
        return 0 if began_ns is None else began_ns + self._lease_ns

    def measure_lease(self) -> None:
        """Derive the lease duration from the shortest timeout of any voter, as each is configured
        separately. A voter that reports no timeout is assumed to have this member's."""
        own_ns = self._timing.election_min_ns
        voters = (self._followers.get(voter) for voter in self._membership.voters)
        reported_ns = [
            voter.vote_timeout_ns for voter in voters if voter is not None and voter.vote_timeout_ns
        ]
        self._lease_ns = lease_ns(self._timing, min([own_ns, *reported_ns]))

    # --- contact with a majority -----------------------------------------------------------------

    def _quorum_heard_ns(self, now_ns: int) -> int:
        """Return the time of the last contact with a majority."""

        def heard_ns(server: int) -> int:
            if server == self._server:
                return now_ns
            follower = self._followers[server]
            return max(follower.heard_ns, follower.since_ns)

        return self._membership.agreed(heard_ns)

    @property
    def _timeout_ns(self) -> int:
        return self._timing.election_min_ns + self._patience.extra_ns

    def has_lost_quorum(self, now_ns: int) -> bool:
        """Whether no majority has replied within the timeout (thesis section 6.2).

        A process that was paused gets this time once more, to read the replies that have arrived.
        """
        heard_ns = self._heard_ns = self._quorum_heard_ns(now_ns)
        self._patience.heard(self._server, heard_ns)
        late_ns = now_ns - max(heard_ns, self._grace_start_ns) - self._timeout_ns
        if late_ns < 0:
            return False
        if late_ns > self._timing.heartbeat_ns and heard_ns != self._grace_heard_ns:
            self._grace_start_ns = now_ns
            self._grace_heard_ns = heard_ns
            return False
        return True

    def deadline_ns(self, now_ns: int) -> int:
        """Return when the next round is due or the majority counts as lost, whichever is first."""
        if self.due_ns <= self._heard_ns + self._timing.election_min_ns:
            return self.due_ns
        quorum_ns = max(self._quorum_heard_ns(now_ns), self._grace_start_ns)
        return min(self.due_ns, quorum_ns + self._timeout_ns)
