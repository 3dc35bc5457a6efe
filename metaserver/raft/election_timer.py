"""The election timer: tracks the last contact with a leader and the next election. Does no I/O.

Raft section 5.2; withholding votes while a leader is active: thesis section 4.2.3.
"""

from collections.abc import Callable

from .contract import Timing
from .patience import Patience


class ElectionTimer:
    """Expires when no message of a leader has arrived for a randomised timeout."""

    def __init__(self, timing: Timing, below: Callable[[int], int], now_ns: int) -> None:
        self._timing = timing
        self._below = below
        self._patience = Patience(timing)
        self._heard_ns = now_ns
        """When a live leader last sent a message. Start-up counts as one: a leader lease from
        before the restart may depend on this member (thesis section 6.4.1)."""
        self._not_before_ns = now_ns
        """The earliest time at which this member may start an election."""
        self._is_extended = False
        """Whether a late tick has extended the deadline since the last message of a leader."""
        self._wait_ns = 0
        """One to two times the minimum election timeout, chosen again for each election."""
        self.deadline_ns: int | None = None
        """When to start an election; None: never."""
        self.reset(now_ns)

    def reset(self, now_ns: int) -> None:
        """Restart with a new random timeout (section 5.2)."""
        shortest = self._timing.election_min_ns
        self._wait_ns = shortest + self._below(shortest)
        self._restart(now_ns)

    def _restart(self, now_ns: int) -> None:
        self.deadline_ns = max(now_ns + self._wait_ns, self._not_before_ns)

    def leader_heard(self, leader: int, now_ns: int) -> None:
        """Record that a message of a leader has arrived."""
        self._heard_ns = now_ns
        self._is_extended = False
        self._patience.heard(leader, now_ns)
        self._restart(now_ns + self._patience.extra_ns)

    def leader_disconnected(self) -> None:
        """Wait only for the plain timeout, unless the leader is heard again."""
        self._patience.end()
        self._restart(self._heard_ns)

    def stop(self) -> None:
        """Stop the timer: a non-voter starts no election."""
        self.deadline_ns = None

    def defer(self, now_ns: int) -> None:
        """Yield to other members: start no election for twice the maximum election timeout."""
        self._not_before_ns = now_ns + 4 * self._timing.election_min_ns

    def leadership_ended(self, now_ns: int) -> None:
        """Record that this member has stepped down. It need not protect its own leader lease."""
        self._heard_ns = now_ns - self._timing.election_min_ns
        self._is_extended = False

    def may_stand(self, now_ns: int) -> bool:
        """Whether this member may start an election on request."""
        return now_ns >= self._not_before_ns

    def protects_leader(self, now_ns: int) -> bool:
        """Whether a leader's message is so recent that no other member may get a vote."""
        return now_ns - self._heard_ns < self._timing.election_min_ns

    def expired(self, now_ns: int) -> bool:
        """Whether the deadline has passed. A process that was paused first gets one more heartbeat
        interval, to read the messages that the leader has sent meanwhile."""
        if self.deadline_ns is None or now_ns < self.deadline_ns:
            return False
        if now_ns - self.deadline_ns > self._timing.heartbeat_ns and not self._is_extended:
            self._is_extended = True
            self.deadline_ns = now_ns + self._timing.heartbeat_ns
            return False
        self._is_extended = False
        return True
