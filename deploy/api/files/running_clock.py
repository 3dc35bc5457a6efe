"""A clock for trio that omits the time for which the process was stopped.

A process that continues after SIGSTOP, a debugger or a long call that holds the GIL must not find
all its timeouts expired. Leases are unaffected: they use the clock port.
"""

import time

import trio

TICK_S = 1.0
"""The loop reads the clock at least this often."""
PAUSE_S = 3 * TICK_S
"""A longer gap between two readings is a pause, and counts as one tick."""


class RunningClock(trio.abc.Clock):
    """The seconds for which the event loop has been running."""

    def __init__(self) -> None:
        self._last_s = time.monotonic()
        self._paused_s = 0.0

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        now_s = time.monotonic()
        if now_s - self._last_s > PAUSE_S:
            self._paused_s += now_s - self._last_s - TICK_S
        self._last_s = now_s
        return now_s - self._paused_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return min(deadline - self.current_time(), TICK_S)
