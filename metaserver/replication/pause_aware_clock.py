"""A clock that stops while this process is paused. Does no I/O.

After a pause (a debugger, a migrated virtual machine, a hung disk), all peers appear to have been
silent, because their messages are unread. So their deadlines are measured with this clock. It may
run late but never early, which only lengthens the wait for a lease to expire.
"""

from ...fs.ports.clock import Clock

HEARTBEATS_PER_GAP = 3
"""A gap of this many heartbeat intervals between two readings of the clock counts as a pause."""


class PauseAwareClock:
    """Counts the nanoseconds during which this process read the clock regularly."""

    def __init__(self, clock: Clock, gap_max_ns: int) -> None:
        """``gap_max_ns``: the longest interval between two readings without a pause."""
        self._clock = clock
        self._gap_max_ns = gap_max_ns
        self._read_ns = self._now_ns = clock.monotonic_ns()

    def now_ns(self) -> int:
        """The current time. It starts at the value of the monotonic clock, and never goes back."""
        read_ns = self._clock.monotonic_ns()
        gap_ns = max(0, read_ns - self._read_ns)
        self._read_ns = max(self._read_ns, read_ns)
        self._now_ns += min(gap_ns, self._gap_max_ns)
        return self._now_ns
