"""Computes the two timestamps of an entry from the leader's clocks.

The *cluster time* decides what expires. It never goes back, and advances with the leader's
monotonic clock, so a wrong wall clock does not affect it. The *wall time* is used for file
timestamps. It is the leader's, corrected by a majority of metaservers (``group_clock.py``).
"""

from ...fs.limits import CLOCK_STEP_BACK_MS
from ...fs.ports.clock import Clock
from ..state.records import Totals

STEP_BACK_NS = CLOCK_STEP_BACK_MS * 10**6


def wall_after(before_ns: int, wall_ns: int) -> int:
    """The wall time that follows the timestamp ``before_ns``, when the clock shows ``wall_ns``."""
    return before_ns + 1 if wall_ns <= before_ns < wall_ns + STEP_BACK_NS else wall_ns


class Timestamper:
    """Timestamps the entries of one member. ``totals`` are from its state, which may lag behind
    them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._term = 0
        self._time_ns = 0
        self._stamped_ns = clock.monotonic_ns()
        self._wall_ns = 0

    def stamp(self, term: int, totals: Totals) -> tuple[int, int]:
        """The cluster time and the wall time of the next entry."""
        now_ns = self._clock.monotonic_ns()
        wall_ns = self._clock.wall_ns()
        passed_ns = now_ns - self._stamped_ns
        self._stamped_ns = now_ns
        least_ns = max(self._time_ns, totals.time_ns) + 1
        self._time_ns = max(least_ns, self._time_ns + passed_ns)
        before_ns = self._wall_ns if self._term == term else totals.wall_ns
        if wall_ns <= before_ns < wall_ns + STEP_BACK_NS:  # ``wall_after``, without a call
            wall_ns = before_ns + 1
        self._term = term
        self._wall_ns = wall_ns
        return self._time_ns, wall_ns
