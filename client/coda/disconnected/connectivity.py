"""Connectivity: when this machine works with its servers, and when by itself. Pure.

| state | reads | changes | leaves it |
|---|---|---|---|
| connected | servers | servers | after SILENT_MS without an answer; when answers are slow |
| weakly connected | this machine, then servers | here, sent after AGEING_MS | when they are fast |
| disconnected | this machine | here | when servers have answered steadily |
| reintegrating | this machine, then servers | here, sent at once | when everything is sent |

A person can order the second and third state (``Order``), which then stays until the order is taken
back, also across a remount. In each state but the first one this machine answers requests itself
(`emulator.py`).

A link in between does not flap:

- Round trips are smoothed as in TCP (RFC 6298), and a lost answer counts as a slow one. To become
  weakly connected takes more than to stay so, and it lasts as long as answers are lost.
- The servers are back when they have answered for STEADY_MS, without two gaps in a row. Each time
  that the link goes again soon, this time doubles, up to STEADY_MAX_MS (as in RFC 2439 for routes
  that flap).

All times are those of a clock that stops while the machine is suspended.
"""

from enum import Enum

SILENT_MS = 4_000
"""Without any answer for so long, there is no server."""
SILENT_WEAK_MS = 10_000
"""The same for a weak connection, on which few requests wait for an answer."""
STEADY_MS = 1_000
"""A server must have answered for so long before the changes are sent."""
STEADY_MAX_MS = 30_000
CALM_MS = 60_000
"""A link that has lasted for so long counts as a good one again."""
AGEING_MS = 30_000
"""Weakly connected, a change waits for so long: most files are changed again soon, or deleted."""
SLOW_MS = 400
"""A smoothed round trip above it makes the connection weak."""
FAST_MS = 150
"""One below it makes it strong again."""
GAIN = 1 / 8
"""The weight of a new round trip in the smoothed one."""
NS_PER_MS = 1_000_000


class State(Enum):
    """The state of a mount. The values are shown to people, and in JSON."""

    CONNECTED = "connected"
    WEAK = "weakly connected"
    DISCONNECTED = "disconnected"
    REINTEGRATING = "reintegrating"

    @property
    def emulates(self) -> bool:
        """Whether this machine answers requests itself."""
        return self is not State.CONNECTED


class Order(Enum):
    """What a person has asked for."""

    NONE = "by itself"
    DISCONNECT = "disconnected"
    WEAK = "weakly connected"


class Connectivity:
    """The state, and what it follows from. All times are of the monotonic clock."""

    def __init__(self, now_ns: int, state: State = State.CONNECTED) -> None:
        self.state = state
        self.since_ns = now_ns
        self.order = Order.NONE
        self.is_flushing = False
        """A user waits for the log to become empty, so changes do not wait for AGEING_MS."""
        self.round_trip_ms = 0.0
        """Smoothed; 0: none was measured."""
        self._heard_ns = now_ns
        self.is_missing = state is State.DISCONNECTED
        """Whether the last question got no answer."""
        self._missed_ns = now_ns - STEADY_MAX_MS * NS_PER_MS
        self._steady_since_ns: int | None = None if state.emulates else now_ns
        self._steady_ms = STEADY_MS
        self._back_ns = now_ns - CALM_MS * NS_PER_MS
        """When the state was disconnected last."""

    # --- what happens

    def answered(self, now_ns: int, round_trip_ms: float) -> None:
        """A server has answered."""
        self._heard_ns, self.is_missing = now_ns, False
        if self._steady_since_ns is None:
            self._steady_since_ns = now_ns
        before = self.round_trip_ms or round_trip_ms
        self.round_trip_ms = before + GAIN * (round_trip_ms - before)

    def missed(self, now_ns: int, waited_ms: float) -> None:
        """An answer did not come within this time."""
        if self.state is State.DISCONNECTED:
            if self.is_missing:
                self._steady_since_ns = None
            self.is_missing = True
            return
        self.is_missing, self._missed_ns = True, now_ns
        before = self.round_trip_ms
        self.round_trip_ms = before + GAIN * (max(waited_ms, before) - before)

    def lost(self) -> None:
        """The connection broke. Another server may answer soon."""
        self.is_missing = True
        if self.state is State.DISCONNECTED:
            self._steady_since_ns = None

    # --- what follows

    def next_state(self, now_ns: int, *, unsent: bool) -> State:
        """The state from now on. ``unsent``: there are changes that no server knows. The caller
        does what the change of state needs, then calls ``enter``."""
        if self.order is Order.DISCONNECT or self._is_silent(now_ns):
            return State.DISCONNECTED
        if self.state is State.DISCONNECTED and not self._is_steady(now_ns):
            return State.DISCONNECTED
        if self.order is Order.WEAK or self._is_slow(now_ns):
            return State.WEAK
        if self.state is State.CONNECTED or not unsent:
            return State.CONNECTED
        return State.REINTEGRATING

    def enter(self, state: State, now_ns: int) -> None:
        """This is the state now."""
        if state is self.state:
            return
        if state is State.DISCONNECTED and self._is_silent(now_ns):
            is_calm = now_ns - self._back_ns >= CALM_MS * NS_PER_MS
            self._steady_ms = STEADY_MS if is_calm else min(2 * self._steady_ms, STEADY_MAX_MS)
            self._steady_since_ns = None
            self.round_trip_ms = 0.0  # the next link may be another one
        elif self.state is State.DISCONNECTED:
            self._back_ns = now_ns
        self.state, self.since_ns = state, now_ns

    def _is_silent(self, now_ns: int) -> bool:
        limit_ms = SILENT_WEAK_MS if self.state is State.WEAK else SILENT_MS
        return self.is_missing and now_ns - self._heard_ns >= limit_ms * NS_PER_MS

    def _is_steady(self, now_ns: int) -> bool:
        since_ns = None if self.is_missing else self._steady_since_ns
        return since_ns is not None and now_ns - since_ns >= self._steady_ms * NS_PER_MS

    def _is_slow(self, now_ns: int) -> bool:
        if self.state is not State.WEAK:
            return self.round_trip_ms > SLOW_MS
        is_lossy = now_ns - self._missed_ns < STEADY_MAX_MS * NS_PER_MS
        return is_lossy or self.round_trip_ms > FAST_MS
