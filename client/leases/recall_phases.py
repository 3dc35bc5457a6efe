"""The phases through which a client answers one recall. Does no I/O.

A phase ends when its work is done, or at its deadline. Either way the next row follows, after the
action of the row. Another mount waits for the answer, so only SENDING has no deadline: it stores
changes that this mount has acknowledged, and that the other mount must see.

| phase           | waits for                            | at the deadline                         |
|-----------------|--------------------------------------|-----------------------------------------|
| DEFERRED        | the end of a turn (`turns.py`)       | The turn ends                           |
| WRITING_PAGES   | the kernel, which writes dirty pages | The other pages wait for the next lease |
| DRAINING_READS  | read(2) calls through the page cache | Their READs wait for the next lease     |
| SENDING         | lock releases, changes and opens     |                                         |
| FINISHING_READS | reads that began under the lease     | They are revoked, and begin again       |
| INVALIDATING    | the kernel, which drops its caches   | Its attributes and names have timed out |

`vfs/recalls.py` does the work. `tests/lease_check/` runs this table in all interleavings.
"""

from enum import Enum, auto
from typing import NamedTuple

from ...fs.limits import KERNEL_READ_DRAIN_MS, LEASE_TURN_MAX_MS, RECALL_READ_MS, SESSION_LEASE_MS

NS_PER_MS = 10**6


class RecallPhase(Enum):
    DEFERRED = auto()
    WRITING_PAGES = auto()
    DRAINING_READS = auto()
    SENDING = auto()
    FINISHING_READS = auto()
    INVALIDATING = auto()
    ANSWERED = auto()


class RecallAction(Enum):
    """What must happen between two phases, without a wait."""

    END_LEASES = auto()
    """No call begins under the leases any more."""
    REVOKE_READS = auto()
    """No read in progress returns its data any more."""


class Row(NamedTuple):
    """``limit_ms``: None for no deadline. ``action`` ends the phase."""

    limit_ms: int | None
    action: RecallAction | None
    following: RecallPhase


ROWS = {
    RecallPhase.DEFERRED: Row(LEASE_TURN_MAX_MS, None, RecallPhase.WRITING_PAGES),
    RecallPhase.WRITING_PAGES: Row(SESSION_LEASE_MS, None, RecallPhase.DRAINING_READS),
    RecallPhase.DRAINING_READS: Row(
        KERNEL_READ_DRAIN_MS, RecallAction.END_LEASES, RecallPhase.SENDING
    ),
    RecallPhase.SENDING: Row(None, None, RecallPhase.FINISHING_READS),
    RecallPhase.FINISHING_READS: Row(
        RECALL_READ_MS, RecallAction.REVOKE_READS, RecallPhase.INVALIDATING
    ),
    RecallPhase.INVALIDATING: Row(SESSION_LEASE_MS, None, RecallPhase.ANSWERED),
    RecallPhase.ANSWERED: Row(0, None, RecallPhase.ANSWERED),
}
_LEASED = frozenset({RecallPhase.DEFERRED, RecallPhase.WRITING_PAGES, RecallPhase.DRAINING_READS})


class RecallState(NamedTuple):
    """The recall ends the leases up to ``generation`` (0: all), which is a number of this
    ``LeaseTable.connection``. ``deadline_ns``: the end of the phase; None: it has no deadline."""

    phase: RecallPhase
    generation: int
    connection: int
    deadline_ns: int | None


def begin(
    generation: int, connection: int, now_ns: int, *, is_in_use: bool
) -> tuple[RecallState, RecallAction | None]:
    """The first state of a recall. ``is_in_use``: calls are about to use the leases."""
    if is_in_use and generation:
        return _entered(RecallPhase.DEFERRED, generation, connection, now_ns), None
    return _entered(RecallPhase.SENDING, generation, connection, now_ns), RecallAction.END_LEASES


def step(
    state: RecallState, connection: int, now_ns: int, patience_ms: int = 0
) -> tuple[RecallState, RecallAction | None]:
    """End a phase. ``connection``: the current one. ``patience_ms``: the time that the reads in
    progress have asked for."""
    row = ROWS[state.phase]
    generation = state.generation
    if state.phase not in _LEASED:
        connection = state.connection  # a later connection has reclaimed its leases
    elif connection != state.connection:
        # The recall may have preceded the news of its own connection, so it is not ignored. Its
        # generation cannot be compared with the present ones.
        generation = 0
    at_least_ms = patience_ms if row.following is RecallPhase.FINISHING_READS else 0
    return _entered(row.following, generation, connection, now_ns, at_least_ms), row.action


def _entered(
    phase: RecallPhase, generation: int, connection: int, now_ns: int, at_least_ms: int = 0
) -> RecallState:
    limit_ms = ROWS[phase].limit_ms
    deadline_ns = None if limit_ms is None else now_ns + max(limit_ms, at_least_ms) * NS_PER_MS
    return RecallState(phase, generation, connection, deadline_ns)
