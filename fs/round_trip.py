"""Estimates the round trip to a server, and derives timeouts from it. Does no I/O.

A timeout is a fixed allowance for the server's work, plus the estimate for each round trip that the
step needs. The estimate decides only how long a process waits, and never how long a lease is valid.
"""

from .limits import ROUND_TRIP_MAX_MS

HANDSHAKE_ROUND_TRIPS = 3
"""TCP, TLS 1.3, and Hello."""
FIRST_CALL_ROUND_TRIPS = HANDSHAKE_ROUND_TRIPS + 1
"""A request on a new connection."""
LINK_ROUND_TRIPS = 2 * FIRST_CALL_ROUND_TRIPS + 3
"""To query a follower and then the leader, check the history, and open and resume a session."""
NEGLIGIBLE_MS = 50
"""The fixed allowances cover a shorter estimate."""
HEADROOM = 1.5
"""The estimate exceeds neither the latest reply nor the worst supported link by more than this
factor. So a server that has stalled once does not delay the detection of its failure."""


class RoundTrip:
    """The estimator of RFC 6298, section 2."""

    def __init__(self) -> None:
        self.estimate_ms = 0
        """The time to allow for one round trip. 0: negligible, or not measured yet."""
        self.latest_ms = 0
        self._smoothed_ms: float | None = None
        self._variation_ms = 0.0

    def measured(self, sample_ms: float) -> None:
        """Record the duration of an exchange that the server answers at once."""
        self.latest_ms = round(sample_ms)
        if self._smoothed_ms is None:
            self._smoothed_ms = sample_ms
            self._variation_ms = sample_ms / 2
        else:
            self._variation_ms += (abs(self._smoothed_ms - sample_ms) - self._variation_ms) / 4
            self._smoothed_ms += (sample_ms - self._smoothed_ms) / 8
        self.estimate_ms = round(self._smoothed_ms + 4 * self._variation_ms)
        self.at_most(min(sample_ms, ROUND_TRIP_MAX_MS))

    def at_most(self, reply_ms: float) -> None:
        """Record the duration of any exchange. It may include work of the server, so it can only
        lower the estimate."""
        estimate_ms = min(self.estimate_ms, round(HEADROOM * reply_ms))
        self.estimate_ms = estimate_ms if estimate_ms >= NEGLIGIBLE_MS else 0

    def timeout_ms(self, allowance_ms: int, round_trips: int = 1) -> int:
        """The timeout of a step."""
        return allowance_ms + round_trips * self.estimate_ms

    def timeout_s(self, allowance_ms: int, round_trips: int = 1) -> float:
        """``timeout_ms`` in seconds."""
        return self.timeout_ms(allowance_ms, round_trips) / 1000
