"""Arithmetic of lock ranges: conflict, carve, cover, join. It does not use the tables.

Two locks of one owner and kind never overlap, as in fcntl(2): "a process can hold only one type of
lock on a file region". ``own`` is always a list of such locks, sorted by start.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from ....fs.messages.locks import LockKind, SetLock, Unlock

NEWEST = 1 << 64
"""The ticket of a lock that has none yet. It sorts after all other tickets."""


class Owner(NamedTuple):
    """The owner of a lock. Two owners conflict even if they belong to one session."""

    kind: LockKind
    session: int
    owner: int


class LockRecord(NamedTuple):
    """One lock: held if it has a ``token``, otherwise waiting under its ``ticket``.

    A held lock retains the ticket under which it waited (0: it did not wait), so that a late
    Withdraw can report the grant. ``after_loss``: see LockAnswer. ``confines``: this requested or
    waiting lock is a presence lock (`shared_memory.py`).
    """

    inode: int
    kind: LockKind
    exclusive: bool
    start: int
    end: int
    session: int
    owner: int
    pid: int
    token: int = 0
    ticket: int = 0
    after_loss: bool = False
    confines: bool = False

    @property
    def owner_key(self) -> Owner:
        return Owner(self.kind, self.session, self.owner)


def requested(request: SetLock | Unlock, session: int) -> LockRecord:
    """The lock that a request of a session names."""
    exclusive, pid = (
        (request.exclusive, request.pid) if isinstance(request, SetLock) else (False, 0)
    )
    return LockRecord(
        request.inode,
        request.kind,
        exclusive,
        request.start,
        request.end,
        session,
        request.owner,
        pid,
        ticket=NEWEST,
    )


def by_start(lock: LockRecord) -> tuple[int, int, int]:
    """The order of the locks of one inode and kind."""
    return lock.start, lock.session, lock.owner


def overlap(lock: LockRecord, other: LockRecord) -> bool:
    """Whether the ranges have a byte in common."""
    return lock.start < other.end and other.start < lock.end


def conflict(lock: LockRecord, other: LockRecord) -> bool:
    """Whether the locks exclude each other."""
    return (
        (lock.exclusive or other.exclusive)
        and lock.start < other.end
        and other.start < lock.end
        and lock.owner_key != other.owner_key
    )


def carve(own: Iterable[LockRecord], start: int, end: int) -> list[LockRecord]:
    """One owner's locks without the range from ``start`` to ``end - 1``."""
    left: list[LockRecord] = []
    for lock in own:
        if lock.end <= start or end <= lock.start:
            left.append(lock)
            continue
        if lock.start < start:
            left.append(lock._replace(end=start))
        if end < lock.end:
            left.append(lock._replace(start=end))
    return left


def replace(own: Iterable[LockRecord], lock: LockRecord) -> list[LockRecord]:
    """One owner's locks after ``lock`` has replaced those in its range."""
    return join(sorted([*carve(own, lock.start, lock.end), lock], key=by_start))


def join(own: Iterable[LockRecord]) -> list[LockRecord]:
    """Merge adjacent locks of the same mode into one lock, with the newest token.

    They must have the same ticket, because a late Withdraw is answered with the lock that was
    granted under its ticket.
    """
    joined: list[LockRecord] = []
    for lock in own:
        last = joined[-1] if joined else None
        if last is not None and _are_mergeable(last, lock) and last.ticket == lock.ticket:
            joined[-1] = _merged(last, lock)
        else:
            joined.append(lock)
    return joined


def cover(own: Iterable[LockRecord], lock: LockRecord) -> LockRecord | None:
    """The held lock that covers all of ``lock`` in the same mode, or None."""
    found: LockRecord | None = None
    for part in own:
        if not overlap(part, lock):
            continue
        if part.exclusive != lock.exclusive:
            return None
        if found is not None and part.start != found.end:
            return None
        found = part if found is None else _merged(found, part)
    return found if found and found.start <= lock.start and lock.end <= found.end else None


def extent(lock: LockRecord, following: Callable[[LockRecord], LockRecord | None]) -> LockRecord:
    """``lock`` with its neighbours of the same mode, as fcntl(2) shows it."""
    while (part := following(lock)) is not None and _are_mergeable(lock, part):
        lock = _merged(lock, part)
    return lock


def _are_mergeable(left: LockRecord, right: LockRecord) -> bool:
    return left.end == right.start and left.exclusive == right.exclusive


def _merged(left: LockRecord, right: LockRecord) -> LockRecord:
    newest = max(left, right, key=lambda lock: lock.token)
    return newest._replace(
        start=left.start, end=right.end, after_loss=left.after_loss or right.after_loss
    )
