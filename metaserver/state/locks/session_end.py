"""What becomes of the locks of a session that ends, falls silent or is reclaimed.

A silent session waits for no lock, and no waiting lock is blocked by one of its locks.
"""

from collections.abc import Container, Iterable

from ....fs.messages.locks import LockKind
from ..effects import Effect, LocksRevoked
from .ranges import LockRecord
from .table import Locks
from .wait_queue import Arbiter, Resource, resource_of

_OF_APPLICATIONS = (LockKind.RANGE, LockKind.WHOLE)


def end_locks(locks: Locks, session: int, *, expired: bool, token: int) -> list[Effect]:
    """Remove all held and waiting locks of a session, and return the effects for other sessions."""
    arbiter = Arbiter(locks)
    freed = _drop_waits(locks, arbiter, session)
    for inode in locks.inodes_of(session):
        freed |= _release(locks, arbiter, session, inode, LockKind, expired=expired)
    arbiter.grant_waiting(freed, token)
    return arbiter.effects()


def silence_locks(locks: Locks, session: int, token: int) -> list[Effect]:
    """Remove the waits and append locks of a session, and the locks that others wait for."""
    arbiter = Arbiter(locks)
    freed = _drop_waits(locks, arbiter, session)
    revoked: list[Effect] = []
    for inode in locks.inodes_of(session):
        waiting = [one for kind in _OF_APPLICATIONS for one in locks.waiting(inode, kind)]
        if any(held.session == session for one in waiting for held in arbiter.blockers(one)):
            freed |= _release(locks, arbiter, session, inode, _OF_APPLICATIONS, expired=True)
            revoked.append(LocksRevoked(session, inode))
        freed |= _release(locks, arbiter, session, inode, (LockKind.APPEND,), expired=True)
    arbiter.grant_waiting(freed, token)
    return revoked + arbiter.effects()


def silent_blockers(
    locks: Locks, silent: Container[int], wanted: LockRecord, *, waits: bool
) -> list[int]:
    """The silent sessions that must lose their locks on the file of a request. None must for a
    request that fails because of a live session."""
    blockers = {one.session for one in Arbiter(locks).blockers(wanted)} if silent else set()
    found = sorted(one for one in blockers if one in silent)
    if found and waits and wanted.kind is LockKind.RANGE and Arbiter(locks).would_deadlock(wanted):
        return []
    return found if waits or len(found) == len(blockers) else []


def revoke_locks(locks: Locks, sessions: Iterable[int], inode: int) -> list[Effect]:
    """Remove the locks of silent sessions on a file. No lock has waited for them."""
    revoked: list[Effect] = []
    for session in sessions:
        if _release(locks, Arbiter(locks), session, inode, _OF_APPLICATIONS, expired=True):
            revoked.append(LocksRevoked(session, inode))
    return revoked


def move_locks(locks: Locks, silent: int, session: int) -> None:
    """Give the locks of a silent session to one without locks, with their tokens and tickets."""
    arbiter = Arbiter(locks)
    for inode in locks.inodes_of(silent):
        for kind in _OF_APPLICATIONS:
            for lock in arbiter.release_all(Resource(inode, kind), silent):
                locks.change([], [lock._replace(session=session)])


def _drop_waits(locks: Locks, arbiter: Arbiter, session: int) -> set[Resource]:
    waits = locks.waits_in(session)
    for lock in waits:
        arbiter.drop_wait(lock)
    return {*map(resource_of, waits)}


def _release(
    locks: Locks,
    arbiter: Arbiter,
    session: int,
    inode: int,
    kinds: Iterable[LockKind],
    *,
    expired: bool,
) -> set[Resource]:
    """A session that held an exclusive lock when it expired may still be writing, and a holder that
    was notified of an earlier loss may not have acted on it. Both cases are flagged for the next
    grant."""
    freed = set()
    for kind in kinds:
        released = arbiter.release_all(Resource(inode, kind), session)
        if released:
            freed.add(Resource(inode, kind))
        if expired and any(lock.exclusive or lock.after_loss for lock in released):
            locks.set_lost(inode, True)
    return freed
