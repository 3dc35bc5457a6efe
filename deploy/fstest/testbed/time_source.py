"""The time in a stress test, which all its processes share."""

from ....fs.ports.clock import RealClock

_clock = RealClock()


def now_s() -> float:
    """Seconds of the monotonic clock."""
    return _clock.monotonic_ns() / 1e9


def wall_s() -> int:
    """Seconds since 1970."""
    return _clock.wall_ns() // 10**9
