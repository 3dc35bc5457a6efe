"""Gives a turn to each mount that polls for a lock, as SQLite does. Leader's memory only.

A request that does not wait has no place in the queue, so a mount that locks again at once can
starve the others. When a session has polled for LOCK_STARVATION_MS, the next grant is reserved for
it. The requests of other sessions are then *delayed*, not refused: EAGAIN still means that a
conflicting lock is held.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ...fs.errors import Code, TideError
from ...fs.limits import BUSY_DELAY_MS, LOCK_RESERVATION_MAX_MS, LOCK_STARVATION_MS
from ...fs.messages.locks import LockKind, SetLock
from ..state.locks.ranges import LockRecord, conflict, requested
from ..state.locks.wait_queue import LockArbiter
from ..state.machine import State

POLLS_PER_FILE_MAX = 64
"""Further polls have no reservation until one of these has ended."""
_MS = 10**6
_RESERVATION_MAX_NS = LOCK_RESERVATION_MAX_MS * _MS


@dataclass(slots=True)
class _Poll:
    """The refusals of one lock to one session."""

    lock: LockRecord
    first_ns: int
    last_ns: int
    interval_ns: int = 0
    """The longest time between two refusals."""
    reserved_until_ns: int | None = None
    """Set when the poll first delays a request."""

    @property
    def is_starving(self) -> bool:
        return self.last_ns - self.first_ns >= LOCK_STARVATION_MS * _MS

    def has_ended(self, now_ns: int) -> bool:
        """Whether the session seems to have given up."""
        if self.reserved_until_ns is not None:
            return now_ns >= self.reserved_until_ns
        return now_ns - self.last_ns > _RESERVATION_MAX_NS

    def is_for(self, lock: LockRecord) -> bool:
        """Any process of the mount continues a poll: a script starts a new one for each attempt."""
        return self.lock._replace(owner=lock.owner, pid=lock.pid) == lock


class LockPollers:
    """The polls under one leader. ``now_ns`` is the leader's clock."""

    def __init__(self, state: State, now_ns: Callable[[], int]) -> None:
        self._state = state
        self._now_ns = now_ns
        self._polls: dict[int, list[_Poll]] = {}
        """By inode, the oldest first."""
        self._swept_ns = 0

    def check_turn(self, session: int, request: SetLock) -> None:
        """Raise BUSY if a request would take a free lock that is reserved for an earlier poll."""
        if request.inode not in self._polls or not _is_poll(request):
            return
        wanted = requested(request, session)
        now_ns = self._now_ns()
        arbiter = LockArbiter(self._state.tables.locks)
        is_reserved = False
        for poll in self._current(request.inode):
            if poll.is_for(wanted):
                break
            is_rival = poll.lock.session != session and conflict(poll.lock, wanted)
            if is_rival and poll.is_starving and arbiter.is_free(poll.lock):
                is_reserved = True
                if poll.reserved_until_ns is None:  # twice, because pollers back off
                    poll.reserved_until_ns = now_ns + min(2 * poll.interval_ns, _RESERVATION_MAX_NS)
        if is_reserved:
            detail = f"a lock on inode {request.inode} is reserved for a mount that polls"
            raise TideError(Code.BUSY, detail, delay_ms=BUSY_DELAY_MS)

    def refused(self, session: int, request: SetLock) -> None:
        """Record a WOULD_BLOCK."""
        if not _is_poll(request):
            return
        wanted = requested(request, session)
        now_ns = self._now_ns()
        self._sweep(now_ns)
        polls = self._current(request.inode)
        own = next((poll for poll in polls if poll.is_for(wanted)), None)
        if own is None and len(polls) < POLLS_PER_FILE_MAX:
            self._polls[request.inode] = [*polls, _Poll(wanted, now_ns, now_ns)]
        elif own is not None:
            own.interval_ns = max(own.interval_ns, now_ns - own.last_ns)
            own.lock = wanted
            own.last_ns = now_ns
            own.reserved_until_ns = None

    def granted(self, session: int, request: SetLock) -> None:
        """End the poll that has succeeded. Those that it blocks keep their places."""
        if request.inode not in self._polls:
            return
        held = requested(request, session)
        polls = [poll for poll in self._current(request.inode) if not poll.is_for(held)]
        for poll in polls:
            if conflict(poll.lock, held):
                poll.reserved_until_ns = None
        self._keep(request.inode, polls)

    def _current(self, inode: int) -> list[_Poll]:
        now_ns = self._now_ns()
        polls = [poll for poll in self._polls.get(inode, ()) if not poll.has_ended(now_ns)]
        self._keep(inode, polls)
        return polls

    def _keep(self, inode: int, polls: list[_Poll]) -> None:
        if polls:
            self._polls[inode] = polls
        else:
            self._polls.pop(inode, None)

    def _sweep(self, now_ns: int) -> None:
        """Forget the ended polls of files that nobody locks any more."""
        if now_ns - self._swept_ns > _RESERVATION_MAX_NS:
            self._swept_ns = now_ns
            for inode in list(self._polls):
                self._current(inode)


def _is_poll(request: SetLock) -> bool:
    return not request.wait and request.kind is not LockKind.APPEND
