"""Logs the duration of each phase of a metaserver's recovery, as soon as the phase ends."""

import logging

from ...fs.ports.clock import Clock

log = logging.getLogger(__name__)

NS_PER_S = 10**9


class RecoveryTimer:
    """Each phase begins where the previous one ended; the first at the creation."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._began_ns = self._phase_began_ns = clock.monotonic_ns()

    def ended(self, phase: str) -> None:
        """Log that a phase has ended."""
        now_ns = self._clock.monotonic_ns()
        log.info(
            "recovery: %s took %.3f s (%.3f s in all)",
            phase,
            (now_ns - self._phase_began_ns) / NS_PER_S,
            (now_ns - self._began_ns) / NS_PER_S,
        )
        self._phase_began_ns = now_ns
