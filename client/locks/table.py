"""A table of the locks of one session. Does no I/O.

A mount has two tables: the locks that applications hold, and those recorded on the servers. The
servers have the same table for all sessions. The mount's tables determine which locks end with a
close, which requests are unnecessary, and which fencing token the writes to a file carry.
"""

from bisect import bisect_left, insort
from collections.abc import Collection
from typing import NamedTuple

from ...fs.messages.locks import LockKind
from ..cache.intervals import IntervalSet, Range
from ..takeover_record import HolderRecord


class Holder(NamedTuple):
    """The holder of locks on one file. ``owner`` is the kernel's 64 bit number: of a process for
    fcntl(2), of an open file for flock(2)."""

    inode: int
    kind: LockKind
    owner: int


class LockedRange(NamedTuple):
    """A range of bytes in one mode; None: not locked."""

    start: int
    end: int
    exclusive: bool | None


class _HolderLocks:
    """The locks of one holder. ``handles``: the open files through which it acquired them."""

    __slots__ = ("exclusive", "handles", "shared", "token")

    def __init__(self, token: int) -> None:
        self.exclusive = IntervalSet()
        self.shared = IntervalSet()
        self.token = token
        self.handles: set[int] = set()


class LockTable:
    """All locks of one session."""

    def __init__(self) -> None:
        self._files: dict[int, dict[Holder, _HolderLocks]] = {}
        self.files: Collection[int] = self._files.keys()
        """The files with locks."""
        self._tokens: dict[int, list[tuple[int, Holder]]] = {}
        """By file, the sorted tokens of its holders."""
        self._through: dict[tuple[int, int], dict[Holder, None]] = {}
        """By file and handle, the holders that have the handle."""

    def __bool__(self) -> bool:
        return bool(self._files)

    def inodes(self, *kinds: LockKind) -> set[int]:
        """The files with locks of these kinds."""
        return {
            inode
            for inode, holders in self._files.items()
            if any(holder.kind in kinds for holder in holders)
        }

    def holds(self, holder: Holder) -> bool:
        """Whether a holder has any lock."""
        return holder in self._files.get(holder.inode, ())

    def holders(self, inode: int) -> list[Holder]:
        """The holders of locks on a file."""
        return list(self._files.get(inode, ()))

    def covers(self, holder: Holder, piece: LockedRange) -> bool:
        """Whether a holder has locked all of a range, in at least that mode."""
        locks = self._find(holder)
        if locks is None:
            return False
        start, end, exclusive = piece
        if locks.exclusive.covers(start, end):
            return True
        if exclusive:
            return False
        return locks.exclusive.count(start, end) + locks.shared.count(start, end) == end - start

    def token_of(self, holder: Holder) -> int:
        """The highest token of a holder's locks."""
        locks = self._find(holder)
        return 0 if locks is None else locks.token

    def holds_exclusively(self, holder: Holder) -> bool:
        """Whether a holder has an exclusive lock."""
        locks = self._find(holder)
        return locks is not None and bool(locks.exclusive)

    def token(self, inode: int, *kinds: LockKind) -> int:
        """The highest token of the locks on a file, or of those of some kinds; 0: there are
        none."""
        for token, holder in reversed(self._tokens.get(inode, ())):
            if not kinds or holder.kind in kinds:
                return token
        return 0

    def through(self, inode: int, handle: int) -> list[Holder]:
        """The holders that acquired locks through this open file and still have some."""
        return list(self._through.get((inode, handle), ()))

    def locked(self, holder: Holder, start: int, end: int) -> list[Range]:
        """The parts of a range that a holder has locked, in no order."""
        locks = self._find(holder)
        if locks is None:
            return []
        return locks.exclusive.within(start, end) + locks.shared.within(start, end)

    def exclusive(self, holder: Holder, start: int, end: int) -> list[Range]:
        """The parts of a range that a holder has locked exclusively."""
        locks = self._find(holder)
        return [] if locks is None else locks.exclusive.within(start, end)

    def pieces(self, holder: Holder, start: int, end: int) -> list[LockedRange]:
        """A range in parts, each with the mode in which the holder has locked it."""
        locks = self._find(holder)
        if locks is None:
            return [LockedRange(start, end, None)]
        pieces = [LockedRange(*part, True) for part in locks.exclusive.within(start, end)]
        pieces += [LockedRange(*part, False) for part in locks.shared.within(start, end)]
        covered = IntervalSet((piece.start, piece.end) for piece in pieces)
        pieces += [LockedRange(*part, None) for part in covered.gaps(start, end)]
        return sorted(pieces)

    def granted(self, holder: Holder, piece: LockedRange, token: int, handle: int) -> None:
        """Record a lock, replacing the holder's locks in that range. ``handle`` 0: no open file."""
        holders = self._files.setdefault(holder.inode, {})
        locks = holders.get(holder)
        tokens = self._tokens.setdefault(holder.inode, [])
        if locks is None:
            locks = holders[holder] = _HolderLocks(token)
            insort(tokens, (token, holder))
        elif token > locks.token:
            del tokens[bisect_left(tokens, (locks.token, holder))]
            insort(tokens, (token, holder))
            locks.token = token
        into = locks.shared
        other = locks.exclusive
        if piece.exclusive:
            into, other = other, into
        other.remove(piece.start, piece.end)
        into.add(piece.start, piece.end)
        if handle:
            locks.handles.add(handle)
            self._through.setdefault((holder.inode, handle), {})[holder] = None

    def unlocked(self, holder: Holder, start: int, end: int) -> None:
        """Remove a holder's locks in a range."""
        locks = self._find(holder)
        if locks is None:
            return
        locks.exclusive.remove(start, end)
        locks.shared.remove(start, end)
        if locks.exclusive.bytes or locks.shared.bytes:
            return
        inode = holder.inode
        tokens = self._tokens[inode]
        del self._files[inode][holder], tokens[bisect_left(tokens, (locks.token, holder))]
        if not tokens:
            del self._files[inode], self._tokens[inode]
        for handle in locks.handles:
            del self._through[inode, handle][holder]
            if not self._through[inode, handle]:
                del self._through[inode, handle]

    def clear(self) -> None:
        """Drop all locks, because the session has expired."""
        self._files.clear()
        self._tokens.clear()
        self._through.clear()

    def export(self) -> list[HolderRecord]:
        """All locks, for a successor."""
        return [
            HolderRecord(
                *holder, locks.token, list(locks.exclusive), list(locks.shared), list(locks.handles)
            )
            for holders in self._files.values()
            for holder, locks in holders.items()
        ]

    def inherit(self, records: list[HolderRecord]) -> None:
        """Add the locks of a predecessor."""
        for record in records:
            holder = holder_of(record)
            locks = self._files.setdefault(record.inode, {})[holder] = _HolderLocks(record.token)
            locks.exclusive, locks.shared = (
                IntervalSet(record.exclusive),
                IntervalSet(record.shared),
            )
            locks.handles = set(record.handles)
            insort(self._tokens.setdefault(record.inode, []), (record.token, holder))
            for handle in record.handles:
                self._through.setdefault((record.inode, handle), {})[holder] = None

    def _find(self, holder: Holder) -> _HolderLocks | None:
        return self._files.get(holder.inode, {}).get(holder)


def holder_of(record: HolderRecord) -> Holder:
    """The holder that a record is about."""
    return Holder(record.inode, LockKind(record.kind), record.owner)
