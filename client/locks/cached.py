"""Caches locks that were released locally but are still held on the servers. Does no I/O.

A Frangipani clerk retains a lock until another client wants it (Thekkath et al. 1997, section 6).
Here the write lease on the file serves that purpose: before another client acquires or tests a lock
on the file, the write lease is recalled, and the mount reports which locks it really holds. So a
process that locks and unlocks a file repeatedly, as SQLite does in each transaction, sends no
requests.

This applies to ranges that were granted under a write lease which has lasted since. A client that
began to wait before the write lease waits for an older lock, which is never cached.
"""

from collections.abc import Callable, Iterable

from ...fs.limits import LOCK_END
from ..cache.intervals import IntervalSet
from .table import Holder, LockedRange, LockTable

WriteLease = Callable[[int, int], int]
"""``LeaseTable.number``, for the write leases under which locks may be cached."""


class CachedLocks:
    """The locks that the servers count as held."""

    def __init__(self, held: LockTable, write_lease: WriteLease) -> None:
        """``held``: the locks that applications hold."""
        self.known = LockTable()
        """The locks as recorded on the servers: a superset of the held locks."""
        self._held = held
        self._write_lease = write_lease
        self._pids: dict[Holder, int] = {}
        """The process that the servers record for each holder."""
        self._under: dict[Holder, tuple[int, IntervalSet]] = {}
        """By holder, a write lease and the ranges that were granted under it."""

    # --- replies of the servers

    def granted(
        self, holder: Holder, piece: LockedRange, token: int, handle: int, write_lease: int
    ) -> None:
        """Record a granted lock. ``write_lease``: the write lease that has lasted since the
        grant, or 0."""
        if holder not in self._under or self._under[holder][0] != write_lease:
            self._under[holder] = write_lease, IntervalSet()
        earlier = [*self._locked(holder, piece.start, piece.end), *self.unreported(holder)]
        if self._is_cached(holder, earlier):
            self._under[holder][1].add(piece.start, piece.end)
        else:
            self.expect_waiters(holder.inode)
        self.known.granted(holder, piece, token, handle)

    def set_pid(self, holder: Holder, pid: int) -> None:
        """Record the process that the servers have for a holder."""
        self._pids[holder] = pid

    def pid_of(self, holder: Holder) -> int:
        """The process that the servers have for a holder; 0 if there is none."""
        return self._pids.get(holder, 0)

    def expect_waiters(self, inode: int) -> None:
        """Stop caching the present locks of a file, because an older lock has changed: a client
        that has waited for the older lock may now wait for them."""
        for holder in self.known.holders(inode):
            self._under.pop(holder, None)

    def unlocked(self, holder: Holder, start: int, end: int) -> None:
        """Record that the servers have released a holder's locks in a range."""
        self.known.unlocked(holder, start, end)
        if not self.known.holds(holder):
            self._under.pop(holder, None)
            self._pids.pop(holder, None)
        elif holder in self._under:
            self._under[holder][1].remove(start, end)

    def clear(self) -> None:
        """Drop all locks, because the session has expired."""
        self.known.clear()
        self._pids.clear()
        self._under.clear()

    def drop(self, inode: int) -> None:
        """Drop the locks on a file, because the servers have revoked them."""
        for holder in self.known.holders(inode):
            self.unlocked(holder, 0, LOCK_END)

    # --- local operations

    def lock(self, holder: Holder, piece: LockedRange, handle: int) -> bool:
        """Acquire a lock that the servers still count as held. Return whether that was possible.
        This may downgrade a lock, so the caller must schedule a report, as after a release."""
        if not (self._is_cached(holder, [piece]) and self.known.covers(holder, piece)):
            return False
        self._held.granted(holder, piece, self.known.token_of(holder), handle)
        return True

    def unlock(self, holder: Holder, start: int, end: int) -> bool:
        """Release locks without reporting it. Return whether that was possible."""
        if not self._is_cached(holder, self._locked(holder, start, end)):
            return False
        self._held.unlocked(holder, start, end)
        return True

    def _locked(self, holder: Holder, start: int, end: int) -> list[LockedRange]:
        return [
            piece for piece in self.known.pieces(holder, start, end) if piece.exclusive is not None
        ]

    def _is_cached(self, holder: Holder, pieces: Iterable[LockedRange]) -> bool:
        if holder not in self._under:
            return False
        write_lease, ranges = self._under[holder]
        has_lasted = 0 < write_lease == self._write_lease(holder.inode, 0)
        return has_lasted and all(ranges.covers(piece.start, piece.end) for piece in pieces)

    # --- unreported releases

    def has_unreported(self, inode: int) -> bool:
        """Whether the servers count released locks of a file as held."""
        return any(self.unreported(holder) for holder in self.known.holders(inode))

    def unreported(self, holder: Holder) -> list[LockedRange]:
        """The ranges whose local mode differs from the mode on the servers, with the local mode."""
        return [
            part
            for known in self._locked(holder, 0, LOCK_END)
            for part in self._held.pieces(holder, known.start, known.end)
            if part.exclusive is not known.exclusive
        ]
