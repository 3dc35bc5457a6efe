"""The real clocks, read by a process that can be paused at any moment."""

import itertools
import time

from tidefs.fs.ports.clock import RealClock, elapsed_ns


def test_a_pause_between_two_clock_reads_does_not_reduce_elapsed_time(monkeypatch):
    """Otherwise a lease holder would consider its lease valid for too long after the pause."""
    readings = itertools.count(1_000, 100)
    monkeypatch.setattr(time, "monotonic_ns", lambda: next(readings))
    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: next(readings))
    assert elapsed_ns(RealClock()) >= 1_000
