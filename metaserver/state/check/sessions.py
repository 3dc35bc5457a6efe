"""Checks sessions, with their budgets, write-back logs and locks. Does no I/O.

No ended session holds a lock, no two held locks conflict, and no waiting lock could be granted.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import combinations

from ....fs.limits import LOCK_END
from ....fs.messages.locks import LockKind
from .. import keys
from ..locks.ranges import LockRecord, Owner, conflict, overlap
from ..locks.wait_queue import LockArbiter, Resource, resource_of
from ..tables.catalog import Tables
from .finding import Finding, found


def check_sessions(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    nonces = {record.nonce: record.session for record in tables.sessions.all()}
    if nonces != dict(tables.sessions.all_nonces()):
        yield found("sessions", "the index of nonces does not match them")
    for session in set(tables.sessions.all_slots()) - set(nonces.values()):
        if tables.sessions.replies_for(session) is None:
            yield found(f"slots of session {session}", "the session has ended")
    for session in set(tables.quotas.budgets.sessions()) - set(nonces.values()):
        yield found(f"budgets of session {session}", "the session has ended")
    silent = {silent_session.record.session for silent_session in tables.sessions.silent.all()}
    for session in silent.intersection(nonces.values()):
        yield found(f"session {session}", "it is both live and silent")
    if silent != {keys.last_number(key) for key, _ in tables.kv.scan(keys.SILENT_FILES)}:
        yield found("silent sessions", "the lists of open files do not match them")
    for session in sorted({*tables.sessions.silent.protected()} - silent):
        yield found(f"session {session}", "it is protected, but not silent")
    for key, _ in tables.kv.scan(keys.SILENT_VOLUMES):
        if (session := keys.last_number(key)) not in silent:
            yield found(f"session {session}", "it has leased volumes, but is not silent")
    yield from _write_back_logs(tables)


def _write_back_logs(tables: Tables) -> Iterator[Finding]:
    """Check that the inode ranges increase: the table relies on this to find an inode's log."""
    taken = 0
    for log in tables.write_back_logs.all():
        if not taken <= log.first_inode <= log.next_inode <= log.end_inode:
            yield found(
                f"write-back log {log.number}",
                f"it may create inodes {log.next_inode} to {log.end_inode - 1}, but those up to"
                f" {taken} belong to earlier logs",
            )
        taken = log.end_inode
    if taken > tables.totals.next_inode:
        yield found(
            "write-back logs", f"they reserve inodes up to {taken}, which were never issued"
        )


def lock_findings(tables: Tables) -> Iterator[str]:
    """Yield a message for each finding."""
    held = [*tables.locks.all_held()]
    waiting = [*tables.locks.all_waiting()]
    for lock in held + waiting:
        yield from _check_lock(tables, lock)
    resources: dict[Resource, list[LockRecord]] = {}
    for lock in held:
        resources.setdefault(resource_of(lock), []).append(lock)
    for locks in resources.values():
        yield from _check_conflicts(locks)
    arbiter = LockArbiter(tables.locks)
    silent = tables.sessions.silent
    for lock in waiting:
        if arbiter.may_be_granted(lock):
            yield f"{_describe(lock)}: nothing blocks it, but it still waits"
        holders = {blocker.session for blocker in arbiter.blockers(lock)}
        yielding = [
            holder for holder in holders if lock.exclusive or not silent.is_protected(holder)
        ]
        if any(session in silent for session in (lock.session, *yielding)):
            yield f"{_describe(lock)}: it waits in or for a silent session"
    for inode in tables.locks.all_lost():
        if tables.inodes.get(inode) is None:
            yield f"an exclusive lock expired on inode {inode}, which is missing"
    for inode in tables.locks.all_confined():
        sessions = {lock.session for lock in resources.get(Resource(inode, LockKind.RANGE), ())}
        if len(sessions) != 1:
            yield f"{len(sessions)} sessions hold the confined locks of inode {inode}"
    yield from _indices(tables, held, waiting)


def _check_lock(tables: Tables, lock: LockRecord) -> Iterator[str]:
    if tables.inodes.get(lock.inode) is None:
        yield f"{_describe(lock)}: the inode is missing"
    if tables.sessions.holder(lock.session) is None:
        yield f"{_describe(lock)}: the session has ended"
    if not 0 <= lock.start < lock.end <= LOCK_END:
        yield f"{_describe(lock)}: the range is invalid"
    if max(lock.token, lock.ticket) > tables.totals.applied_index:
        yield f"{_describe(lock)}: its token or ticket is beyond the applied index"


def _check_conflicts(locks: list[LockRecord]) -> Iterator[str]:
    """Report locks that must not be held together. There may be thousands, so they are compared in
    pairs only if there is a conflict."""
    if _may_be_held(locks):
        return
    for lock, other in combinations(locks, 2):
        if conflict(lock, other) or (lock.owner_key == other.owner_key and overlap(lock, other)):
            yield (
                f"{_describe(lock)}: it overlaps a lock of session {other.session}"
                f" from {other.start}"
            )


def _may_be_held(locks: list[LockRecord]) -> bool:
    """Whether no exclusive lock overlaps another lock, and no two locks of one owner overlap. Each
    lock is compared with the highest end of the locks that start before it."""
    end = exclusive_end = 0
    own_ends: dict[Owner, int] = {}
    for lock in sorted(locks, key=lambda lock: lock.start):
        before = max(end if lock.exclusive else exclusive_end, own_ends.get(lock.owner_key, 0))
        if lock.start < before:
            return False
        end = max(end, lock.end)
        exclusive_end = max(exclusive_end, lock.end if lock.exclusive else 0)
        own_ends[lock.owner_key] = lock.end
    return True


def _indices(tables: Tables, held: list[LockRecord], waiting: list[LockRecord]) -> Iterator[str]:
    """Check the indexes and counts that are derived from the locks."""
    wanted: Counter[bytes] = Counter()
    for lock in held:
        wanted[keys.tripled(keys.LOCKED_BY, lock.session, lock.owner, lock.inode)] += 1
        wanted[keys.paired(keys.HELD_COUNT, lock.inode, lock.kind)] += 1
    for lock in waiting:
        key = keys.tripled(keys.WAITS_OF, lock.session, lock.owner, lock.ticket)
        wanted[key] = lock.inode
    for lock in held + waiting:
        wanted[keys.numbered(keys.LOCK_COUNT, lock.session)] += 1
    found = dict(tables.locks.indices())
    for key in sorted(found.keys() | wanted.keys()):
        if found.get(key, 0) != wanted[key]:
            yield f"locks by {key!r}: {found.get(key, 0)} instead of {wanted[key]}"
    counts = tables.totals.locks_held, tables.totals.locks_waiting
    if counts != (len(held), len(waiting)):
        yield f"the totals of locks are {counts} instead of {(len(held), len(waiting))}"


def _describe(lock: LockRecord) -> str:
    state = "held" if lock.token else "waited for"
    return (
        f"{lock.kind.name} lock {state} by session {lock.session} on inode {lock.inode} from"
        f" {lock.start} to {lock.end}"
    )
