"""What becomes of the locks of a session that ends, falls silent or is reclaimed.

A silent session waits for no lock. Its locks yield to every conflicting request, with one
exception: while the session is *protected*, its locks count as held for the requests of a reader:
shared requests, tests, and upgrades that do not wait. So only a shared lock can wait for a silent
session, and only for a protected one.
"""

from collections.abc import Iterable

from ....fs.messages.locks import LockKind
from ..effects import Effect, LocksRevoked
from ..tables.silent_sessions import SilentSessions
from .ranges import LockRecord, overlap
from .table import Locks
from .wait_queue import LockArbiter, Resource, resource_of

_OF_APPLICATIONS = (LockKind.RANGE, LockKind.WHOLE)


def end_locks(locks: Locks, session: int, *, expired: bool, token: int) -> list[Effect]:
    """Remove all held and waiting locks of a session, and return the effects for other sessions."""
    arbiter = LockArbiter(locks)
    freed = _drop_waits(locks, arbiter, session)
    for inode in locks.inodes_of(session):
        freed |= _release(locks, arbiter, session, inode, LockKind, expired=expired)
    arbiter.grant_waiting(freed, token)
    return arbiter.effects()


def silence_locks(locks: Locks, session: int, token: int, *, is_protected: bool) -> list[Effect]:
    """Remove the waits and append locks of a session, and the locks that must yield to waiting
    ones."""
    arbiter = LockArbiter(locks)
    freed = _drop_waits(locks, arbiter, session)
    revoked: list[Effect] = []
    for inode in locks.inodes_of(session):
        waiting = [lock for kind in _OF_APPLICATIONS for lock in locks.waiting(inode, kind)]
        revoking = [lock for lock in waiting if lock.exclusive or not is_protected]
        if any(held.session == session for lock in revoking for held in arbiter.blockers(lock)):
            freed |= _release(locks, arbiter, session, inode, _OF_APPLICATIONS, expired=True)
            revoked.append(LocksRevoked(session, inode))
        freed |= _release(locks, arbiter, session, inode, (LockKind.APPEND,), expired=True)
    arbiter.grant_waiting(freed, token)
    return revoked + arbiter.effects()


def can_be_protected(lock: LockRecord) -> bool:
    """Whether a reader's request can conflict with a held lock."""
    return lock.kind is LockKind.RANGE or (lock.kind is LockKind.WHOLE and lock.exclusive)


def needs_protection(locks: Locks, session: int) -> bool:
    """Whether a session has a lock that can be protected."""
    return any(
        can_be_protected(lock)
        for inode in locks.inodes_of(session)
        for kind in _OF_APPLICATIONS
        for lock in locks.by_owner(inode, kind).of_session(session)
    )


def _is_of_reader(locks: Locks, wanted: LockRecord, *, waits: bool) -> bool:
    """Whether a program that only reads may make this request.

    An upgrade that does not wait asks whether its owner is the last user of the file. SQLite makes
    one whenever it closes a database with a write-ahead log (``sqlite3WalClose`` in wal.c). Any
    other exclusive request must revoke: if it is refused one, LMDB trusts a mapping that lacks the
    silent holder's stores.
    """
    if not wanted.exclusive:
        return True
    if waits or wanted.kind is not LockKind.RANGE:
        return False
    return any(not own.exclusive and overlap(own, wanted) for own in LockArbiter(locks).own(wanted))


def silent_blockers(
    locks: Locks, silent: SilentSessions, wanted: LockRecord, *, waits: bool, is_test: bool = False
) -> list[int]:
    """The silent sessions that must lose their locks on the file of a request. None must for a
    request that fails anyway."""
    if not silent:
        return []
    spares = is_test or _is_of_reader(locks, wanted, waits=waits)
    yielding = set[int]()
    for blocker in LockArbiter(locks).blockers(wanted):
        is_spared = spares and can_be_protected(blocker) and silent.is_protected(blocker.session)
        if blocker.session in silent and not is_spared:
            yielding.add(blocker.session)
        elif not waits:
            return []
    if not waits:
        return sorted(yielding)
    if yielding and wanted.kind is LockKind.RANGE and LockArbiter(locks).would_deadlock(wanted):
        return []
    return sorted(yielding)


def revoke_locks(locks: Locks, sessions: Iterable[int], inode: int) -> list[Effect]:
    """Remove the locks of silent sessions on a file. ``grant_after_revocation`` must follow."""
    revoked: list[Effect] = []
    for session in sessions:
        if _release(locks, LockArbiter(locks), session, inode, _OF_APPLICATIONS, expired=True):
            revoked.append(LocksRevoked(session, inode))
    return revoked


def grant_after_revocation(locks: Locks, inodes: Iterable[int], token: int) -> list[Effect]:
    """Grant the locks that have waited for a protected session on these files."""
    arbiter = LockArbiter(locks)
    arbiter.grant_waiting(
        (Resource(inode, kind) for inode in inodes for kind in _OF_APPLICATIONS), token
    )
    return arbiter.effects()


def move_locks(locks: Locks, silent: int, session: int) -> None:
    """Give the locks of a silent session to one without locks, with their tokens and tickets."""
    arbiter = LockArbiter(locks)
    for inode in locks.inodes_of(silent):
        is_confined = locks.is_confined(inode)
        for kind in _OF_APPLICATIONS:
            for lock in arbiter.release_all(Resource(inode, kind), silent):
                locks.change([], [lock._replace(session=session)])
        if is_confined:
            locks.confine(inode)


def _drop_waits(locks: Locks, arbiter: LockArbiter, session: int) -> set[Resource]:
    waits = locks.waits_in(session)
    for lock in waits:
        arbiter.drop_wait(lock)
    return {*map(resource_of, waits)}


def _release(
    locks: Locks,
    arbiter: LockArbiter,
    session: int,
    inode: int,
    kinds: Iterable[LockKind],
    *,
    expired: bool,
) -> set[Resource]:
    """A session that held an exclusive or a confined lock when it expired may still be writing, and
    a holder that was notified of an earlier loss may not have acted on it. Both cases are flagged
    for the next grant."""
    freed = set()
    for kind in kinds:
        is_confined = kind is LockKind.RANGE and locks.is_confined(inode)
        released = arbiter.release_all(Resource(inode, kind), session)
        if released:
            freed.add(Resource(inode, kind))
        if expired and any(is_confined or lock.exclusive or lock.after_loss for lock in released):
            locks.set_lost(inode, True)
    return freed
