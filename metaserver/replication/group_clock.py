"""The clocks of a member's machine, with the wall time corrected by a majority of the members.

Members send their wall time in heartbeats and heartbeat replies. The last value from a member stays
valid until the next one, even while the member is down. So if one of three members fails, the other
two still know which clock is correct.
"""

import logging
from collections.abc import Sequence

import msgspec

from ...fs.log import WarningLimiter
from ...fs.messages.raft import Configuration, Heartbeat, HeartbeatReply
from ...fs.ports.clock import Clock, elapsed_ns
from ..raft.contract import Envelope
from .clocks import Clocks, ahead_or_behind

ROUNDS_RETAINED = 20
"""A reply that arrives after this many later heartbeats is too imprecise to use."""

log = logging.getLogger(__name__)


class GroupClock:
    """A ``Clock`` for file timestamps."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._offsets: dict[int, int] = {}
        """The offset (see ``clocks.py``) of each other member that has sent its time."""
        self._sent_ns: dict[tuple[int, int], int] = {}
        """When the last rounds of heartbeats began, by term and round."""
        self._error_ns = 0
        self._once = WarningLimiter(log)

    # --- the clocks of other members ---------------------------------------------------------

    def stamp(self, envelopes: Sequence[Envelope]) -> Sequence[Envelope]:
        """Add the wall time to the heartbeats and heartbeat replies. Send the result
        immediately."""
        return [self._dated(envelope) for envelope in envelopes]

    def _dated(self, envelope: Envelope) -> Envelope:
        message = envelope.message
        if isinstance(message, Heartbeat):
            self._sent_ns.setdefault((message.term, message.round), elapsed_ns(self._clock))
            if len(self._sent_ns) > ROUNDS_RETAINED:
                del self._sent_ns[next(iter(self._sent_ns))]
        elif not isinstance(message, HeartbeatReply):
            return envelope
        dated = msgspec.structs.replace(message, wall_ns=self._clock.wall_ns())
        return envelope._replace(message=dated)

    def observe(self, envelope: Envelope, now_ns: int) -> None:
        """Record the sender's time. The time in a reply is taken to be from halfway between its
        heartbeat and now (Cristian's algorithm)."""
        message = envelope.message
        if isinstance(message, Heartbeat):
            sent_ns: int | None = now_ns
        elif isinstance(message, HeartbeatReply):
            sent_ns = self._sent_ns.get((message.term, message.round))
        else:
            return
        if message.wall_ns and sent_ns is not None:
            self._offsets[envelope.sender] = message.wall_ns - (sent_ns + now_ns) // 2

    def clocks(self, configuration: Configuration, server: int) -> Clocks:
        """The clocks of all members. ``server`` is this member."""
        own = {server: self._clock.wall_ns() - elapsed_ns(self._clock)}
        return Clocks(configuration.voters, self._offsets | own)

    # --- wall time ---------------------------------------------------------------------------

    def compare(self, configuration: Configuration, server: int) -> None:
        """Update the correction of the wall time. If the correct time is unknown, the local clock
        is used uncorrected."""
        if not self._offsets:
            return  # no other member has sent its time
        error_ns = self.clocks(configuration, server).error_ns(server)
        self._error_ns = error_ns or 0
        if error_ns:
            self._once.warn(
                "clock",
                "the clock of this machine is %s those of the other metaservers. File timestamps"
                " use the time of the majority; set the clock, for instance with timedatectl",
                ahead_or_behind(error_ns),
            )
        elif error_ns == 0:
            self._once.recovered("clock", "the clock of this machine is right again")

    def wall_ns(self) -> int:
        return self._clock.wall_ns() - self._error_ns

    def monotonic_ns(self) -> int:
        return self._clock.monotonic_ns()

    def asleep_ns(self) -> int:
        return self._clock.asleep_ns()
