"""Determines the correct wall time from the clocks of all metaservers. Does no I/O.

A clock is represented by its *offset*: its wall time minus the elapsed time of the comparing
member. So an old message from a member still gives that member's current time. If the clocks of
more than half of the voters agree, the median is one of them, and a clock far from the median is
wrong. (TigerBeetle's primary also timestamps its entries by a majority of clocks:
src/vsr/clock.zig.)
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...fs.process.quantities import format_duration

_SECOND_NS = 10**9
SKEW_MAX_NS = 10 * _SECOND_NS
"""Clocks that differ by less than this agree. NTP keeps clocks within milliseconds. Without NTP
they are off by seconds after some weeks, with a wrong time zone by hours, and with an empty battery
by years."""


class Clocks(NamedTuple):
    """The clocks of a group, as far as one member knows them."""

    voters: Sequence[int]
    offsets: Mapping[int, int]
    """The offset of each member. Learners are compared with the correct time, but do not define
    it."""

    @property
    def reference_ns(self) -> int | None:
        """The offset on which more than half of the voters agree, or None."""
        known = sorted(self.offsets[server] for server in self.voters if server in self.offsets)
        if not known:
            return None
        median = known[len(known) // 2]
        agreeing = sum(abs(offset - median) <= SKEW_MAX_NS for offset in known)
        return median if agreeing > len(self.voters) // 2 else None

    def error_ns(self, server: int) -> int | None:
        """How far a member's clock is ahead of the correct time (negative: behind); 0 if it agrees,
        None if unknown."""
        reference_ns = self.reference_ns
        offset = self.offsets.get(server)
        if reference_ns is None or offset is None:
            return None
        error_ns = offset - reference_ns
        return error_ns if abs(error_ns) > SKEW_MAX_NS else 0

    @property
    def spread_ns(self) -> int:
        """The largest difference between the clocks of the voters."""
        known = [self.offsets[server] for server in self.voters if server in self.offsets]
        return max(known, default=0) - min(known, default=0)


def ahead_or_behind(error_ns: int) -> str:
    """Format a clock error for a message: ``3 days ahead of``."""
    return f"{format_time_span(abs(error_ns))} {'ahead of' if error_ns > 0 else 'behind'}"


def format_time_span(time_ns: int) -> str:
    """``format_duration`` for nanoseconds."""
    return format_duration(time_ns / 10**6)
