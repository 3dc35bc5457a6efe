"""The connection states of a mount, and all their transitions. Does no I/O.

A ``ConnectionPhase`` is a state as the mount sees it. Users see four of the phases as
``reintegrating``.

| phase        | changes | locks   | may be stale | writers |
|--------------|---------|---------|--------------|---------|
| CONNECTED    | servers | servers | no           |         |
| DISCONNECTED | log     | local   | yes          |         |
| WEAK         | log     | local   | for a while  |         |
| SENDING      | log     | local   | for a while  |         |
| DRAINING     | log     | local   | for a while  | delayed |
| BACKGROUND   | log     | servers | no           |         |
| FINISHING    | log     | servers | no           | delayed |

A link that is down leads to DISCONNECTED, and a slow one to WEAK. On a good link, what is left to
send decides (``Left``):

| phase                 | NOTHING   | OLD        | BLOCKED    | RECENT    |
|-----------------------|-----------|------------|------------|-----------|
| DISCONNECTED, WEAK    | CONNECTED | SENDING    | SENDING    | SENDING   |
| SENDING, DRAINING     | CONNECTED | SENDING    | BACKGROUND | DRAINING  |
| BACKGROUND, FINISHING | CONNECTED | BACKGROUND | BACKGROUND | FINISHING |

On a good link, only a ``Detour`` ends CONNECTED.
"""

from enum import Enum, auto


class State(Enum):
    """The state of a mount for its users. The values appear in text and JSON output."""

    CONNECTED = "connected"
    WEAK = "weakly connected"
    DISCONNECTED = "disconnected"
    REINTEGRATING = "reintegrating"

    @property
    def emulates(self) -> bool:
        """Whether the mount serves requests locally, and logs its changes."""
        return self is not State.CONNECTED


class ConnectionPhase(Enum):
    """A row of the first table."""

    CONNECTED = auto()
    DISCONNECTED = auto()
    WEAK = auto()
    SENDING = auto()
    DRAINING = auto()
    BACKGROUND = auto()
    FINISHING = auto()

    @property
    def state(self) -> State:
        return _SHOWN.get(self, State.REINTEGRATING)

    @property
    def locks_are_local(self) -> bool:
        """Whether a new lock excludes only the processes of this machine."""
        return self not in _COHERENT

    @property
    def may_be_stale(self) -> bool:
        """Whether the mount uses cached inodes that it has no lease for."""
        return self not in _COHERENT

    @property
    def delays_writers(self) -> bool:
        """Whether new changes and locks wait, so that the log becomes empty."""
        return self in (ConnectionPhase.DRAINING, ConnectionPhase.FINISHING)


class LinkQuality(Enum):
    """The quality of the link, as measured or as ordered by the user."""

    DOWN = auto()
    SLOW = auto()
    GOOD = auto()


class Left(Enum):
    """What keeps a mount from connecting. The first that applies counts."""

    NOTHING = auto()
    OLD = auto()
    """Changes that need not wait have accumulated, or their sender makes no progress."""
    BLOCKED = auto()
    """Changes are blocked: they wait for space, or for a large upload
    (`reintegration/blocked.py`)."""
    RECENT = auto()
    """What programs have changed, locked or opened while the old changes were sent."""


class Detour(Enum):
    """Why a connected mount needs its log. The value is the next phase."""

    SESSION = ConnectionPhase.SENDING
    """The session has ended with locks, or with a change in doubt."""
    FILE = ConnectionPhase.BACKGROUND
    """The servers cannot take one file now, as for lack of space or bandwidth."""


_SHOWN = {
    ConnectionPhase.CONNECTED: State.CONNECTED,
    ConnectionPhase.DISCONNECTED: State.DISCONNECTED,
    ConnectionPhase.WEAK: State.WEAK,
}
_COHERENT = (ConnectionPhase.CONNECTED, ConnectionPhase.BACKGROUND, ConnectionPhase.FINISHING)

_RETURNING = {
    Left.OLD: ConnectionPhase.SENDING,
    Left.BLOCKED: ConnectionPhase.SENDING,
    Left.RECENT: ConnectionPhase.SENDING,
}
_CATCHING_UP = {
    Left.OLD: ConnectionPhase.SENDING,
    Left.BLOCKED: ConnectionPhase.BACKGROUND,
    Left.RECENT: ConnectionPhase.DRAINING,
}
_CAUGHT_UP = {
    Left.OLD: ConnectionPhase.BACKGROUND,
    Left.BLOCKED: ConnectionPhase.BACKGROUND,
    Left.RECENT: ConnectionPhase.FINISHING,
}
_ON_A_GOOD_LINK = {
    ConnectionPhase.DISCONNECTED: _RETURNING,
    ConnectionPhase.WEAK: _RETURNING,
    ConnectionPhase.SENDING: _CATCHING_UP,
    ConnectionPhase.DRAINING: _CATCHING_UP,
    ConnectionPhase.BACKGROUND: _CAUGHT_UP,
    ConnectionPhase.FINISHING: _CAUGHT_UP,
}


def first_phase(state: State) -> ConnectionPhase:
    """The phase of a mount that starts in a state."""
    return next(
        (phase for phase, shown in _SHOWN.items() if shown is state), ConnectionPhase.SENDING
    )


def next_phase(phase: ConnectionPhase, link: LinkQuality, left: Left) -> ConnectionPhase:
    """The second table."""
    if link is LinkQuality.DOWN:
        return ConnectionPhase.DISCONNECTED
    if link is LinkQuality.SLOW:
        return ConnectionPhase.WEAK
    if phase is ConnectionPhase.CONNECTED or left is Left.NOTHING:
        return ConnectionPhase.CONNECTED
    return _ON_A_GOOD_LINK[phase][left]


def after_detour(phase: ConnectionPhase, detour: Detour) -> ConnectionPhase:
    """The phase in which a change that the servers cannot take is logged."""
    return detour.value if phase is ConnectionPhase.CONNECTED else phase
