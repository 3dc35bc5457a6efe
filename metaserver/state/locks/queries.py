"""Queries of the lock table: the locks of a session, of an inode, and the one that blocks a
request."""

from msgspec.structs import replace

from ....fs.errors import Code, TideError
from ....fs.limits import LOCK_END, LOCKS_LISTED_MAX
from ....fs.messages.locks import Lock, LockKind, LockList, SessionLocks, TestLock
from ..keys import NUMBER_MAX
from ..operations.checks import check_lock
from ..tables.catalog import Tables
from .ranges import LockRecord, extent
from .session_end import can_be_protected, silent_blockers
from .wait_queue import LockArbiter, resource_of


def session_locks(tables: Tables, session: int) -> SessionLocks:
    """The locks and waits of a session. Raises SESSION_EXPIRED when it has ended."""
    if tables.sessions.get(session) is None:
        raise TideError(Code.SESSION_EXPIRED, f"session {session}")
    tokens = [
        (
            inode,
            max(lock.token for lock in _held_on(tables, inode) if lock.session == session),
        )
        for inode in tables.locks.inodes_of(session)
    ]
    return SessionLocks(sorted(lock.ticket for lock in tables.locks.waits_in(session)), tokens)


def silent_holders(tables: Tables, request: TestLock) -> list[int]:
    """The silent sessions whose locks must be revoked before a test is answered."""
    wanted = _tested(tables, request)
    return silent_blockers(tables.locks, tables.sessions.silent, wanted, waits=False, is_test=True)


def _tested(tables: Tables, request: TestLock) -> LockRecord:
    check_lock(request, request.session)
    tables.inodes.require(request.inode)
    return LockRecord(
        request.inode,
        request.kind,
        request.exclusive,
        request.start,
        request.end,
        request.session,
        request.owner,
        pid=0,
    )


def blocking_lock(tables: Tables, request: TestLock) -> LockList:
    """Return the first held lock that conflicts with the request, merged with its neighbours of the
    same mode. Raises STALE_HANDLE if the inode was deleted.

    A lock is reported as exclusive if only protection keeps it in the way. With F_GETLK, SQLite
    asks whether another process maintains the mapped index of a write-ahead log
    (``unixLockSharedMemory`` in os_unix.c). After "shared" it would trust an index that lacks the
    silent holder's commits. After "exclusive" it leaves the index alone, and asks again. For
    the same reason, the confined locks of another session are one exclusive lock on the whole file.
    """
    arbiter = LockArbiter(tables.locks)
    wanted = _tested(tables, request)
    first = arbiter.first_blocker(wanted)
    if first is None:
        return LockList([], end=True)
    if arbiter.is_shut_out(wanted):
        whole = first._replace(exclusive=True, start=0, end=LOCK_END)
        return LockList([_described(tables, whole, {})], end=True)
    following = tables.locks.by_owner(*resource_of(first)).following
    found = _described(tables, extent(first, following), {})
    silent = tables.sessions.silent
    if (
        first.session in silent
        and all(blocker.session in silent for blocker in arbiter.blockers(wanted))
        and any(silent.is_protected(blocker.session) for blocker in arbiter.blockers(wanted))
    ):
        found = replace(found, exclusive=True)
    return LockList([found], end=True)


def list_locks(tables: Tables, inode: int, after: int, count_max: int) -> LockList:
    """List the locks of one inode, or of the inodes above ``after``: as many as fit, but at least
    those of one inode."""
    hosts: dict[int, str] = {}
    if inode:
        tables.inodes.require(inode)
        return LockList(_listed(tables, inode, hosts), end=True)
    if not 0 <= after <= NUMBER_MAX:
        raise TideError(Code.INVALID, f"inode {after}")
    count_max = max(1, min(count_max, LOCKS_LISTED_MAX))
    locks: list[Lock] = []
    for number in tables.locks.locked_after(after):
        more = _listed(tables, number, hosts)
        if locks and len(locks) + len(more) > count_max:
            return LockList(locks, end=False)
        locks += more
    return LockList(locks, end=True)


def _listed(tables: Tables, inode: int, hosts: dict[int, str]) -> list[Lock]:
    """The locks of an inode, or the first ones if there are more than fit into a reply."""
    held = sorted(_held_on(tables, inode), key=lambda lock: (lock.start, lock.kind))
    waiting = [lock for kind in LockKind for lock in tables.locks.waiting(inode, kind)]
    waiting.sort(key=lambda lock: lock.ticket)
    return [_described(tables, lock, hosts) for lock in (held + waiting)[:LOCKS_LISTED_MAX]]


def _held_on(tables: Tables, inode: int) -> list[LockRecord]:
    return [lock for kind in LockKind for lock in tables.locks.held(inode, kind)]


def _described(tables: Tables, lock: LockRecord, hosts: dict[int, str]) -> Lock:
    if lock.session not in hosts:
        session = tables.sessions.holder(lock.session)
        assert session is not None, lock
        hosts[lock.session] = session.host
    return Lock(
        inode=lock.inode,
        kind=lock.kind,
        exclusive=lock.exclusive,
        start=lock.start,
        end=lock.end,
        session=lock.session,
        owner=lock.owner,
        pid=lock.pid,
        host=hosts[lock.session],
        token=lock.token,
        ticket=0 if lock.token else lock.ticket,
        is_silent=lock.session in tables.sessions.silent,
        is_protected=can_be_protected(lock) and tables.sessions.silent.is_protected(lock.session),
    )
