"""Judges the link of a mount from the replies to its probes, for `phases.py`. Does no I/O.

The user can force the link to count as slow or down (``Order``), until the user cancels that, even
across a remount.

Two rules prevent flapping on a marginal link:

- Round-trip times are smoothed as in TCP (RFC 6298), and a lost reply counts as a slow one. The
  weakly connected state has hysteresis, and lasts as long as replies are being lost.
- The servers count as reachable after they have replied for STEADY_MS without two consecutive
  misses. Each time the link fails again soon, this period doubles, up to STEADY_MAX_MS (like route
  flap damping, RFC 2439). A command that waits for the connection resets the period.

All times come from a clock that stops while the machine is suspended.
"""

from enum import Enum

from .phases import ConnectionPhase, LinkQuality, State, first_phase

PROBE_MS = 1_000
"""The pause between two probes, and their shortest timeout."""
SILENT_ROUND_TRIPS = 6
"""A link is not silent before this many round trips have passed."""
SILENT_MS = 4_000
"""After this time without a reply, the mount is disconnected."""
SILENT_WEAK_MS = 10_000
"""SILENT_MS for a weak connection, on which few requests wait for a reply."""
STEADY_MS = 1_000
"""A server must have replied for this long before changes are sent."""
STEADY_MAX_MS = 30_000
STABLE_MS = 60_000
"""After this uptime a link counts as stable again."""
AGEING_MS = 30_000
"""The delay of a change on a weak connection: most files are soon changed again or deleted."""
SLOW_MS = 400
"""A smoothed round-trip time above this makes the connection weak."""
FAST_MS = 250
"""A smoothed round-trip time below this makes the connection strong again."""
GAIN = 1 / 8
"""The weight of a new sample in the smoothed round-trip time."""
NS_PER_MS = 1_000_000


class Order(Enum):
    """The state that the user has forced, if any."""

    NONE = "by itself"
    DISCONNECT = "disconnected"
    WEAK = "weakly connected"


class Connectivity:
    """The state and the measurements that determine it. All times are monotonic."""

    def __init__(self, now_ns: int, state: State = State.CONNECTED) -> None:
        self.was_connected = False
        """Whether the earlier mount ended without an offline log. It ends with the first state."""
        self.start(now_ns, state)

    @property
    def emulates(self) -> bool:
        """Whether the emulator serves requests."""
        return self.state is not State.CONNECTED

    @property
    def compares_first(self) -> bool:
        """Whether a cached inode is compared with the servers before it is used. After the crash of
        a connected mount, programs expect what the servers have, as after any other remount."""
        if self.state is not State.REINTEGRATING:
            return False
        return self.was_connected or not self.phase.may_be_stale

    def start(self, now_ns: int, state: State) -> None:
        """Begin in a state, without an order or measurements."""
        self.phase = first_phase(state)
        self.state = state
        self.since_ns = now_ns
        self.order = Order.NONE
        self.is_flushing = False
        """A user waits for the log to become empty, so changes do not wait for AGEING_MS."""
        self.round_trip_ms = 0.0
        """Smoothed; 0: none was measured."""
        self._last_reply_ns = now_ns
        self._last_round_trip_ms = 0.0
        self.is_missing = state is State.DISCONNECTED
        """Whether the last probe got no reply."""
        self._missed_ns = now_ns - STEADY_MAX_MS * NS_PER_MS
        self._steady_since_ns: int | None = None if state.emulates else now_ns
        self._steady_ms = STEADY_MS
        self._back_ns = now_ns - STABLE_MS * NS_PER_MS
        """When the disconnected state last ended."""
        self._was_slow = True
        """Whether the measurements, and not just an order, have led to the present state."""

    # --- events

    def answered(self, now_ns: int, round_trip_ms: float) -> None:
        """Record a reply from a server."""
        self._last_reply_ns = now_ns
        self.is_missing = False
        if self._steady_since_ns is None:
            self._steady_since_ns = now_ns
        self._last_round_trip_ms = round_trip_ms
        if self.state is State.DISCONNECTED:  # the previous probe may have waited for the link
            self.round_trip_ms = min(self.round_trip_ms, round_trip_ms)
        before = self.round_trip_ms or round_trip_ms
        self.round_trip_ms = before + GAIN * (round_trip_ms - before)

    def answered_late(self, now_ns: int, round_trip_ms: float) -> None:
        """Record the reply to a probe that has counted as missed. The next one waits longer."""
        self._last_reply_ns = now_ns
        self._last_round_trip_ms = round_trip_ms

    def missed(self, now_ns: int, waited_ms: float) -> None:
        """Record that no reply arrived within ``waited_ms``."""
        if self.state is State.DISCONNECTED:
            if self.is_missing:
                self._steady_since_ns = None
            self.is_missing = True
            return
        self.is_missing = True
        self._missed_ns = now_ns
        before = self.round_trip_ms
        self.round_trip_ms = before + GAIN * (max(waited_ms, before) - before)

    def lost(self) -> None:
        """Record a broken connection. Another server may reply soon."""
        self.is_missing = True
        if self.state is State.DISCONNECTED:
            self._steady_since_ns = None

    def expedite(self) -> None:
        """Record that a user waits for the connection. The next attempt is not damped."""
        self._steady_ms = STEADY_MS

    # --- judgements

    @property
    def probe_timeout_ms(self) -> int:
        """When the next probe counts as missed."""
        return round(max(PROBE_MS, 2 * self._last_round_trip_ms))

    def link(self, now_ns: int) -> LinkQuality:
        """The quality of the link."""
        if self.order is Order.DISCONNECT or self._is_silent(now_ns):
            return LinkQuality.DOWN
        if self.state is State.DISCONNECTED and not self._is_steady(now_ns):
            return LinkQuality.DOWN
        return (
            LinkQuality.SLOW
            if self.order is Order.WEAK or self._is_slow(now_ns)
            else LinkQuality.GOOD
        )

    def enter(self, phase: ConnectionPhase, now_ns: int) -> None:
        """Switch to a phase."""
        self.phase = phase
        state = phase.state
        if state is self.state:
            return
        self._was_slow = self._is_slow(now_ns)
        if state is State.DISCONNECTED and self._is_silent(now_ns):
            is_stable = now_ns - self._back_ns >= STABLE_MS * NS_PER_MS
            self._steady_ms = STEADY_MS if is_stable else min(2 * self._steady_ms, STEADY_MAX_MS)
            self._steady_since_ns = None
            self.round_trip_ms = 0.0  # the next link may be a different one
        elif self.state is State.DISCONNECTED:
            self._back_ns = now_ns
        self.state = state
        self.since_ns = now_ns
        self.was_connected = False

    def _is_silent(self, now_ns: int) -> bool:
        fixed_ms = SILENT_WEAK_MS if self.state is State.WEAK else SILENT_MS
        limit_ms = max(fixed_ms, SILENT_ROUND_TRIPS * self._last_round_trip_ms)
        return self.is_missing and now_ns - self._last_reply_ns >= limit_ms * NS_PER_MS

    def _is_steady(self, now_ns: int) -> bool:
        since_ns = None if self.is_missing else self._steady_since_ns
        return since_ns is not None and now_ns - since_ns >= self._steady_ms * NS_PER_MS

    def _is_slow(self, now_ns: int) -> bool:
        if self.state is not State.WEAK or not self._was_slow:
            return self.round_trip_ms > SLOW_MS
        is_lossy = now_ns - self._missed_ns < STEADY_MAX_MS * NS_PER_MS
        return is_lossy or self.round_trip_ms > FAST_MS
