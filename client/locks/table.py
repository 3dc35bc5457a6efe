"""A table of the locks of one session. Pure.

A mount has two tables: the locks that applications hold, and those recorded on the servers. The
servers have the same table for all sessions. The mount's tables determine which locks end with a
close, which requests are unnecessary, and which fencing token the writes to a file carry.
"""

from collections.abc import Container
from typing import NamedTuple

from ...fs.messages.locks import LockKind
from ..cache.intervals import IntervalSet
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


class _Held:
    """The locks of one holder. ``handles``: the open files through which it acquired them."""

    __slots__ = ("exclusive", "handles", "shared", "token")

    def __init__(self) -> None:
        self.exclusive = IntervalSet()
        self.shared = IntervalSet()
        self.token = 0
        self.handles: set[int] = set()


class LockTable:
    """All locks of one session."""

    def __init__(self) -> None:
        self._files: dict[int, dict[Holder, _Held]] = {}
        self.files: Container[int] = self._files.keys()
        """The files with locks."""

    def __bool__(self) -> bool:
        return bool(self._files)

    def inodes(self, *kinds: LockKind) -> set[int]:
        """The files with locks of these kinds."""
        return {
            inode
            for inode, held in self._files.items()
            if any(holder.kind in kinds for holder in held)
        }

    def holds(self, holder: Holder) -> bool:
        """Whether a holder has any lock."""
        return holder in self._files.get(holder.inode, ())

    def holders(self, inode: int) -> list[Holder]:
        """The holders of locks on a file."""
        return list(self._files.get(inode, ()))

    def covers(self, holder: Holder, piece: LockedRange) -> bool:
        """Whether a holder has locked all of a range, in at least that mode."""
        held = self._find(holder)
        if held is None:
            return False
        start, end, exclusive = piece
        if held.exclusive.covers(start, end):
            return True
        if exclusive:
            return False
        return held.exclusive.count(start, end) + held.shared.count(start, end) == end - start

    def token_of(self, holder: Holder) -> int:
        """The highest token of a holder's locks."""
        held = self._find(holder)
        return 0 if held is None else held.token

    def holds_exclusively(self, holder: Holder) -> bool:
        """Whether a holder has an exclusive lock."""
        held = self._find(holder)
        return held is not None and bool(held.exclusive)

    def token(self, inode: int, *kinds: LockKind) -> int:
        """The highest token of the locks on a file, or of those of some kinds; 0: there are
        none."""
        token = 0
        for holder, held in self._files.get(inode, {}).items():
            if held.token > token and (not kinds or holder.kind in kinds):
                token = held.token
        return token

    def through(self, inode: int, handle: int) -> list[Holder]:
        """The holders that acquired locks through this open file and still have some."""
        held = self._files.get(inode)
        return [holder for holder in held if handle in held[holder].handles] if held else []

    def pieces(self, holder: Holder, start: int, end: int) -> list[LockedRange]:
        """A range in parts, each with the mode in which the holder has locked it."""
        held = self._find(holder)
        if held is None:
            return [LockedRange(start, end, None)]
        pieces = [LockedRange(*part, True) for part in held.exclusive.within(start, end)]
        pieces += [LockedRange(*part, False) for part in held.shared.within(start, end)]
        covered = IntervalSet((piece.start, piece.end) for piece in pieces)
        pieces += [LockedRange(*part, None) for part in covered.gaps(start, end)]
        return sorted(pieces)

    def granted(self, holder: Holder, piece: LockedRange, token: int, handle: int) -> None:
        """Record a lock, replacing the holder's locks in that range. ``handle`` 0: no open file."""
        holders = self._files.setdefault(holder.inode, {})
        held = holders.get(holder)
        if held is None:
            held = holders[holder] = _Held()
        into, other = held.shared, held.exclusive
        if piece.exclusive:
            into, other = other, into
        other.remove(piece.start, piece.end)
        into.add(piece.start, piece.end)
        held.token = max(held.token, token)
        if handle:
            held.handles.add(handle)

    def unlocked(self, holder: Holder, start: int, end: int) -> None:
        """Remove a holder's locks in a range."""
        held = self._find(holder)
        if held is None:
            return
        held.exclusive.remove(start, end)
        held.shared.remove(start, end)
        if not (held.exclusive.bytes or held.shared.bytes):
            del self._files[holder.inode][holder]
            if not self._files[holder.inode]:
                del self._files[holder.inode]

    def clear(self) -> None:
        """Drop all locks, because the session has expired."""
        self._files.clear()

    def export(self) -> list[HolderRecord]:
        """All locks, for a successor."""
        return [
            HolderRecord(
                *holder, held.token, list(held.exclusive), list(held.shared), list(held.handles)
            )
            for holders in self._files.values()
            for holder, held in holders.items()
        ]

    def inherit(self, records: list[HolderRecord]) -> None:
        """Add the locks of a predecessor."""
        for record in records:
            held = self._files.setdefault(record.inode, {})[holder_of(record)] = _Held()
            held.exclusive, held.shared = IntervalSet(record.exclusive), IntervalSet(record.shared)
            held.token, held.handles = record.token, set(record.handles)

    def _find(self, holder: Holder) -> _Held | None:
        return self._files.get(holder.inode, {}).get(holder)


def holder_of(record: HolderRecord) -> Holder:
    """The holder that a record is about."""
    return Holder(record.inode, LockKind(record.kind), record.owner)
