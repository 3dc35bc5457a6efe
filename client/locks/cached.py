"""Caches locks that were released locally but are still held on the servers. Does no I/O.

A Frangipani clerk retains a lock until another client wants it (Thekkath et al. 1997, section 6).
Here the write lease on the file serves that purpose: before another client acquires or tests a lock
on the file, the write lease is recalled, and the mount reports which locks it really holds. So a
process that locks and unlocks a file repeatedly, as SQLite does in each transaction, sends no
requests.

This applies to ranges that were granted under a write lease which has lasted since. A client that
began to wait before the write lease waits for an older lock, which is never cached.
"""

from collections.abc import Callable, Iterable, Sequence

from ...fs.limits import LOCK_END
from ..cache.intervals import IntervalSet, Range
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
        self._under: dict[int, dict[Holder, tuple[int, IntervalSet]]] = {}
        """By file and holder, a write lease and the ranges that were granted under it. Unless they
        are empty, they cover the holder's unreported ranges."""
        self._unreported: dict[int, dict[Holder, IntervalSet]] = {}
        """By file and holder, the ranges in which ``known`` differs from the held locks."""

    # --- replies of the servers

    def granted(
        self, holder: Holder, piece: LockedRange, token: int, handle: int, write_lease: int
    ) -> None:
        """Record a granted lock. ``write_lease``: the write lease that has lasted since the
        grant, or 0."""
        under = self._under.setdefault(holder.inode, {})
        if holder not in under or under[holder][0] != write_lease:
            under[holder] = write_lease, IntervalSet()
        if self._is_cached(holder, self.known.locked(holder, piece.start, piece.end)):
            under[holder][1].add(piece.start, piece.end)
        else:
            self.expect_waiters(holder.inode)
        self.known.granted(holder, piece, token, handle)
        self._mark(holder, piece.start, piece.end, ())

    def set_pid(self, holder: Holder, pid: int) -> None:
        """Record the process that the servers have for a holder."""
        self._pids[holder] = pid

    def pid_of(self, holder: Holder) -> int:
        """The process that the servers have for a holder; 0 if there is none."""
        return self._pids.get(holder, 0)

    def expect_waiters(self, inode: int) -> None:
        """Stop caching the present locks of a file, because an older lock has changed: a client
        that has waited for the older lock may now wait for them."""
        self._under.pop(inode, None)

    def unlocked(self, holder: Holder, start: int, end: int) -> None:
        """Record that the servers have released a holder's locks in a range."""
        self.known.unlocked(holder, start, end)
        self._mark(holder, start, end, ())
        under = self._under.get(holder.inode, {})
        if not self.known.holds(holder):
            self._pids.pop(holder, None)
            if under.pop(holder, None) and not under:
                del self._under[holder.inode]
        elif holder in under:
            under[holder][1].remove(start, end)

    def clear(self) -> None:
        """Drop all locks, because the session has expired."""
        self.known.clear()
        self._pids.clear()
        self._under.clear()
        self._unreported.clear()

    def drop(self, inode: int) -> None:
        """Drop the locks on a file, because the servers have revoked them."""
        for holder in self.known.holders(inode):
            self.unlocked(holder, 0, LOCK_END)

    # --- local operations

    def lock(self, holder: Holder, piece: LockedRange, handle: int) -> bool:
        """Acquire a lock that the servers still count as held. Return whether that was possible.
        This may downgrade a lock, so the caller must schedule a report, as after a release."""
        start, end, exclusive = piece
        if not (self._is_cached(holder, [(start, end)]) and self.known.covers(holder, piece)):
            return False
        self._held.granted(holder, piece, self.known.token_of(holder), handle)
        downgraded = () if exclusive else self.known.exclusive(holder, start, end)
        self._mark(holder, start, end, downgraded)
        return True

    def unlock(self, holder: Holder, start: int, end: int) -> bool:
        """Release locks without reporting it. Return whether that was possible."""
        released = self._held.locked(holder, start, end)
        if not self._is_cached(holder, released):
            return False
        self._held.unlocked(holder, start, end)
        self._mark(holder, 0, 0, released)
        return True

    def forfeit(self, holder: Holder) -> None:
        """Release all locks of a holder without reporting it, even those that are not cached."""
        self._held.unlocked(holder, 0, LOCK_END)
        self.compare(holder, 0, LOCK_END)
        self.expect_waiters(holder.inode)

    def _is_cached(self, holder: Holder, wanted: Iterable[Range]) -> bool:
        """Whether these ranges, and the holder's unreported ones, are under a lasting lease."""
        found = self._under.get(holder.inode, {}).get(holder)
        if found is None:
            return False
        write_lease, ranges = found
        if not 0 < write_lease == self._write_lease(holder.inode, 0):
            return False
        if not ranges.bytes and holder in self._unreported.get(holder.inode, ()):
            return False
        return all(ranges.covers(start, end) for start, end in wanted)

    # --- unreported releases

    def has_unreported(self, inode: int) -> bool:
        """Whether the servers count released locks of a file as held."""
        return inode in self._unreported

    def with_unreported(self, inode: int) -> list[Holder]:
        """The holders of such locks."""
        return list(self._unreported.get(inode, ()))

    def unreported(self, holder: Holder) -> list[LockedRange]:
        """The ranges whose local mode differs from the mode on the servers, with the local mode."""
        ranges = self._unreported.get(holder.inode, {}).get(holder, ())
        return [part for start, end in ranges for part in self._held.pieces(holder, start, end)]

    def compare(self, holder: Holder, start: int, end: int) -> None:
        """Find the unreported parts of a range in which the caller has changed a table."""
        differing = [
            (part.start, part.end)
            for known in self.known.pieces(holder, start, end)
            if known.exclusive is not None
            for part in self._held.pieces(holder, known.start, known.end)
            if part.exclusive is not known.exclusive
        ]
        self._mark(holder, start, end, differing)

    def _mark(self, holder: Holder, start: int, end: int, differing: Sequence[Range]) -> None:
        """Remove a range from the unreported ones, and then add ``differing``."""
        ranges = self._unreported.get(holder.inode, {}).get(holder)
        if ranges is None:
            if differing:
                self._unreported.setdefault(holder.inode, {})[holder] = IntervalSet(differing)
            return
        ranges.remove(start, end)
        for part in differing:
            ranges.add(*part)
        if not ranges.bytes:
            del self._unreported[holder.inode][holder]
            if not self._unreported[holder.inode]:
                del self._unreported[holder.inode]
