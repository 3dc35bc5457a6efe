"""Leadership transfer from the leader to another voter (thesis section 3.10). Does no I/O."""

from collections.abc import Mapping

from ...fs.errors import Code, TideError
from ...fs.messages.raft import TimeoutNow
from .contract import Timing
from .log import RaftLog
from .membership import Membership
from .outbox import Outbox
from .replication import Follower


class Transfer:
    """Tracks the successor that an administrator has chosen, and triggers its election."""

    def __init__(
        self,
        term: int,
        log: RaftLog,
        membership: Membership,
        followers: Mapping[int, Follower],
        timing: Timing,
        outbox: Outbox,
    ) -> None:
        self._term = term
        self._log = log
        self._membership = membership
        self._followers = followers
        self._timing = timing
        self._outbox = outbox
        self.successor = 0
        """The voter that is to lead next; 0: none."""
        self.until_ns = 0
        """When the transfer is abandoned."""
        self.sent_timeout_now = False
        """However late a TimeoutNow arrives, it starts an election in which voters do not protect
        this leader. So there is no leader lease for the rest of the term."""

    def check_not_in_progress(self) -> None:
        """Raise UNAVAILABLE while a transfer is in progress: the log must not grow."""
        if self.successor:
            raise TideError(Code.UNAVAILABLE, f"{self.successor:016x} is about to lead; try again")

    def begin(self, server: int, now_ns: int) -> None:
        """Start a transfer to ``server``. Raises INVALID if it is not a voter."""
        if server not in self._membership.current.voters:
            raise TideError(Code.INVALID, f"{server:016x} is not a voter, so it cannot lead")
        self.successor = server
        self.until_ns = now_ns + 2 * self._timing.election_min_ns
        self.proceed()

    def tick(self, now_ns: int) -> None:
        """Abandon a transfer that has timed out."""
        if self.successor and now_ns >= self.until_ns:
            self.successor = 0

    def proceed(self) -> None:
        """Trigger the successor's election as soon as it has the whole log."""
        successor = self.successor
        if successor and successor not in self._membership.voters:
            self.successor = 0
        elif successor and self._followers[successor].match_index == self._log.last_index:
            self.send_timeout_now(successor)

    def send_timeout_now(self, server: int) -> None:
        """Make ``server`` start an election immediately."""
        self.sent_timeout_now = True
        self._outbox.send_early(server, TimeoutNow(self._term))

    def most_up_to_date(self) -> int:
        """Return the other voter with the highest match index; 0: there is none."""
        others = [voter for voter in self._membership.current.voters if voter in self._followers]
        return max(others, key=lambda voter: self._followers[voter].match_index, default=0)
