"""Computes the two timestamps of an entry from the leader's clocks.

The *cluster time* decides what expires. It never goes back, and advances with the leader's
monotonic clock, so a wrong wall clock does not affect it. The *wall time* is used for file
timestamps. It is the leader's, corrected by a majority of metaservers (``group_clock.py``).
"""

from ...fs.ports.clock import Clock
from ..state.records import Totals

STEP_BACK_NS = 60 * 10**9
"""If the wall clock steps back by less than this, timestamps keep increasing, because the clocks of
two members may differ by as much. After a larger step, the earlier time is considered wrong."""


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
        if wall_ns <= before_ns < wall_ns + STEP_BACK_NS:
            wall_ns = before_ns + 1
        self._term = term
        self._wall_ns = wall_ns
        return self._time_ns, wall_ns
