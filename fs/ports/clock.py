"""The clock port: the time. To wait, use trio."""

import time
from collections.abc import Callable
from functools import partial
from typing import Protocol


class Clock(Protocol):
    """A monotonic clock and the wall clock."""

    def monotonic_ns(self) -> int:
        """Nanoseconds since an arbitrary origin. Never decreases; may drift by CLOCK_DRIFT_PARTS.

        The clock stops while the machine is suspended, as do the timeouts of trio.
        """
        ...

    def asleep_ns(self) -> int:
        """The total time for which the machine was suspended. Lease expiry must include it."""
        ...

    def wall_ns(self) -> int:
        """Nanoseconds since 1970; may jump."""
        ...


def elapsed_ns(clock: Clock) -> int:
    """Nanoseconds since an arbitrary origin, including the time spent suspended."""
    return clock.monotonic_ns() + clock.asleep_ns()


class RealClock:
    """The clocks of this machine."""

    def __init__(self) -> None:
        # Not methods: every request reads the time, and a call in Python costs more than that.
        self.monotonic_ns = time.monotonic_ns
        self.wall_ns = time.time_ns
        self.elapsed_ns = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)

    def asleep_ns(self) -> int:
        # clock_gettime(2): CLOCK_BOOTTIME is CLOCK_MONOTONIC plus the time for which the system was
        # suspended. (A pause of a virtual machine may show in neither.) It is read last, because a
        # pause between the two calls must not make the time go back.
        awake_ns = time.monotonic_ns()
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) - awake_ns


def elapsed_reader(clock: Clock) -> Callable[[], int]:
    """``elapsed_ns`` of one clock, which may offer a cheaper way to read that."""
    return getattr(clock, "elapsed_ns", None) or partial(elapsed_ns, clock)
