"""The held locks of one inode and kind, by owner and by ticket. It does not use the tables.

The stored keys are ordered by range, so they find the locks of one owner only among those of all.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from operator import attrgetter

from .ranges import LockRecord, by_start

_START = attrgetter("start")
_END = attrgetter("end")


class LocksByOwner:
    """The locks of an owner do not overlap, so their starts and their ends have the same order."""

    def __init__(self, locks: Iterable[LockRecord]) -> None:
        self.count = 0
        self._sessions: dict[int, dict[int, list[LockRecord]]] = {}
        self._tickets: dict[int, set[LockRecord]] = {}
        for lock in locks:
            self.add(lock)

    def add(self, lock: LockRecord) -> None:
        self.count += 1
        own = self._sessions.setdefault(lock.session, {}).setdefault(lock.owner, [])
        insort(own, lock, key=_START)
        if lock.ticket:
            self._tickets.setdefault(lock.ticket, set()).add(lock)

    def remove(self, lock: LockRecord) -> None:
        self.count -= 1
        owners = self._sessions[lock.session]
        own = owners[lock.owner]
        removed = own.pop(bisect_left(own, lock.start, key=_START))
        assert removed == lock, (removed, lock)
        if not own:
            del owners[lock.owner]
            if not owners:
                del self._sessions[lock.session]
        if lock.ticket:
            self._tickets[lock.ticket].remove(lock)
            if not self._tickets[lock.ticket]:
                del self._tickets[lock.ticket]

    def touching(self, lock: LockRecord) -> list[LockRecord]:
        """The locks that the owner of ``lock`` holds in or adjacent to its range, by start."""
        own = self._sessions.get(lock.session, {}).get(lock.owner, [])
        return own[bisect_left(own, lock.start, key=_END) : bisect_right(own, lock.end, key=_START)]

    def following(self, lock: LockRecord) -> LockRecord | None:
        """The lock of the same owner that begins where ``lock`` ends."""
        last = self.touching(lock._replace(start=lock.end))[-1]
        return last if last.start == lock.end else None

    def sessions(self) -> list[int]:
        """The sessions that hold locks, by number."""
        return sorted(self._sessions)

    def of_session(self, session: int) -> list[LockRecord]:
        """The locks of a session, by start."""
        owners = self._sessions.get(session, {})
        return sorted((lock for own in owners.values() for lock in own), key=by_start)

    def granted_under(self, ticket: int) -> LockRecord | None:
        """The first part of the lock that has waited under a ticket."""
        return min(self._tickets.get(ticket, ()), key=by_start, default=None)
