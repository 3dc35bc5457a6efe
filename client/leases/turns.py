"""Decides how long the recall of a contended lease is deferred. Does no I/O.

Moving a lease costs round trips and cached state, so a lease that moves for each call makes all
mounts slow. A mount that regains a recalled lease therefore has a *turn*, during which it defers
the next recall. The turn is proportional to the time without the lease. So it grows with the cost
of a move, and a busy reader slows a client without leases by a constant factor only.

Safety does not depend on these times: to the leader, a deferred recall is a delayed message.
"""

from collections.abc import Iterable

import msgspec

from ...fs.limits import LEASE_CONTENDED_MS, LEASE_TURN_MAX_MS

TURN_MAX_NS = LEASE_TURN_MAX_MS * 10**6
CONTENDED_NS = LEASE_CONTENDED_MS * 10**6
TURN_PER_WAIT = 2
SKIPPED_MAX = 16
INODES_MAX = 1_024


class _Turn(msgspec.Struct, gc=False):
    returned_ns: int
    used_ns: int | None = None
    """The last use of the regained lease."""
    until_ns: int = 0
    idle_ns: int = 0
    """A pause of this length ends the turn: further waiting would cost more than a move."""
    writes: bool = False
    is_deferring: bool = False
    was_useful: bool = False
    """Whether the lease was used while its recall was deferred."""
    skips: int = 0
    """The number of turns to omit. Programs that wait for each other gain nothing from turns."""
    next_skips: int = 1


class Turns:
    """The turns of one mount."""

    def __init__(self) -> None:
        self._turns: dict[int, _Turn] = {}
        self.contended = self._turns.keys()
        """The inodes whose uses matter."""

    def used(self, inode: int, now_ns: int, *, writes: bool) -> None:
        """Record a use of the lease on a ``contended`` inode. ``writes``: it is a write lease,
        which has a turn of its own."""
        turn = self._turns[inode]
        if turn.used_ns is None or (writes and not turn.writes):
            waited_ns = now_ns - turn.returned_ns
            if waited_ns > CONTENDED_NS:
                del self._turns[inode]
                return
            length_ns = min(TURN_PER_WAIT * waited_ns, TURN_MAX_NS)
            turn.until_ns = now_ns + length_ns
            turn.idle_ns = length_ns // TURN_PER_WAIT
            turn.writes = writes
        turn.used_ns = now_ns
        turn.was_useful = turn.is_deferring

    def defer(self, inodes: Iterable[int], recalled_ns: int, now_ns: int) -> int:
        """How long to wait before the next call; 0: return the leases now."""
        wait_ns = 0
        for turn in map(self._turns.get, inodes):
            if turn is None or turn.used_ns is None or turn.skips:
                continue
            end_ns = min(turn.until_ns, turn.used_ns + turn.idle_ns, recalled_ns + TURN_MAX_NS)
            if now_ns < end_ns:
                turn.is_deferring = True
                wait_ns = max(wait_ns, end_ns - now_ns)
        return wait_ns

    def returned_ns(self, inode: int) -> int | None:
        """The time of the last recall of a ``contended`` inode; None for other inodes."""
        turn = self._turns.get(inode)
        return None if turn is None else turn.returned_ns

    def returned(self, inode: int, now_ns: int) -> None:
        """Record that a recall has ended the lease."""
        last = self._turns.pop(inode, None)
        turn = self._turns[inode] = _Turn(now_ns)
        if len(self._turns) > INODES_MAX:
            del self._turns[next(iter(self._turns))]
        if last is None or last.was_useful:
            return
        if last.is_deferring:
            turn.skips = last.next_skips
            turn.next_skips = min(2 * last.next_skips, SKIPPED_MAX)
        else:
            turn.skips = max(0, last.skips - 1)
            turn.next_skips = last.next_skips
