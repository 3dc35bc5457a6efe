"""A clock that pauses while this process is not scheduled.

A busy machine can starve a process for seconds. Servers and clients that run in one test process
would see that as silence from their peers: leases expire, leaders are replaced, and calls time out.
Trio and the product therefore share a clock that advances by only a few milliseconds across such a
stall. The clock is accurate while the process runs or sleeps.
"""

import threading
import time

import trio

NAP_S = 0.005
"""The longest sleep of the event loop. Any longer gap is a stall."""
STEP_MAX_NS = 6 * 10**6
"""The maximum advance between two readings of the clock."""


class _Time:
    def __init__(self):
        self._seen_ns = self._now_ns = time.monotonic_ns()
        self._lock = threading.Lock()

    def now_ns(self):
        with self._lock:
            seen_ns = time.monotonic_ns()
            self._now_ns += min(seen_ns - self._seen_ns, STEP_MAX_NS)
            self._seen_ns = seen_ns
            return self._now_ns


_TIME = _Time()


class PatientClock:
    """The product's clock port, for code that runs under ``run``."""

    def monotonic_ns(self):
        return _TIME.now_ns()

    def asleep_ns(self):
        return 0

    def wall_ns(self):
        return time.time_ns()


class _LoopClock(trio.abc.Clock):
    def start_clock(self):
        pass

    def current_time(self):
        return _TIME.now_ns() / 1e9

    def deadline_to_sleep_time(self, deadline):
        return min(deadline - self.current_time(), NAP_S)


def run(main, *arguments, clock=None, run=trio.run, **options):
    """A replacement for ``trio.run`` that uses this clock unless ``clock`` is given."""
    return run(main, *arguments, clock=clock or _LoopClock(), **options)
