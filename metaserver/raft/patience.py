"""Lengthens a timeout while messages arrive irregularly, as on a busy machine. Does no I/O.

Safety does not depend on it: votes are withheld, and the leader lease lasts, for the fixed minimum
election timeout.
"""

from .contract import Timing

FACTOR = 16
"""The next delay may be this many times the worst recent one."""
HALF_LIFE_NS = 30 * 10**9


class Patience:
    """``extra_ns``: how much longer than the election timeout to wait for the next message."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        self._sender = self._heard_ns = 0
        self._delay_ns = 0.0
        self.extra_ns = 0

    def heard(self, sender: int, now_ns: int) -> None:
        """Record a message of a sender that sends at least one in each heartbeat interval."""
        timing = self._timing
        gap_ns = now_ns - self._heard_ns
        if sender == self._sender and gap_ns > 0:
            delay_ns = min(gap_ns - timing.heartbeat_ns, timing.patience_ns / FACTOR)
            self._delay_ns = max(delay_ns, self._delay_ns * 0.5 ** (gap_ns / HALF_LIFE_NS))
        self._sender = sender
        self._heard_ns = now_ns
        wanted_ns = timing.election_min_ns + int(FACTOR * self._delay_ns)
        self.extra_ns = min(timing.patience_ns, wanted_ns)

    def end(self) -> None:
        """Record that the sender is not merely slow."""
        self._sender = self.extra_ns = 0
