"""The wait queue: decides which locks are granted, in which order, and detects deadlocks.

Waiting locks that conflict are granted in the order of their requests. A waiting lock is blocked by
*held* locks, and by waiting locks *ahead* of it. Waiting for held locks can deadlock. Waiting for
the locks ahead cannot: no lock queues behind a lock whose owner waits for its own owner, directly
or transitively. In a cycle with such an edge, the youngest waiting lock detects that the rest of
the cycle leads to its own owner, and overtakes.

An owner counts as waiting if any of its threads waits: the server does not know which threads could
run. So a cycle may form without a waiting request: a process waits in one thread, and another
thread acquires a lock. That is not a deadlock, as the second thread can release the lock.

A process may also wait for another one by other means than a lock. So the leader ends every long
wait for the locks ahead (`metaserver/sessions/lock_queues.py`).

While the range locks of a file are *confined* (`shared_memory.py`), each of them blocks all range
locks of other sessions, whatever their ranges and modes.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ....fs.messages.locks import LockKind
from ..effects import Effect, LocksGranted
from .ranges import NEWEST, LockRecord, Owner, by_start, carve, conflict, overlap, replace
from .table import Locks


class Resource(NamedTuple):
    """The object of a lock. Only locks of one kind on one inode can conflict."""

    inode: int
    kind: LockKind


class LockArbiter:
    """Grants, queues and releases locks while one entry is applied. Reads are cached, writes are
    not."""

    def __init__(self, locks: Locks) -> None:
        self._locks = locks
        self._waiting: dict[Resource, list[LockRecord]] = {}
        self._waits: dict[Owner, list[LockRecord]] = {}
        self._holders: dict[int, list[Owner]] = {}
        """The owners that block a ticket. This cache and ``_waits`` are read often between
        changes."""
        self._granted: dict[int, list[tuple[int, int]]] = {}

    # --- queries

    def waiting(self, resource: Resource) -> list[LockRecord]:
        """The waiting locks, by ticket."""
        found = self._waiting.get(resource)
        if found is None:
            self._waiting[resource] = found = self._locks.waiting(*resource)
        return found

    def own(self, lock: LockRecord) -> list[LockRecord]:
        """The locks that the owner of ``lock`` holds in or adjacent to its range, by start."""
        if not self._locks.count_of(lock.owner_key, lock.inode):
            return []
        return self._locks.by_owner(lock.inode, lock.kind).touching(lock)

    def blockers(self, lock: LockRecord) -> Iterator[LockRecord]:
        """The held locks that conflict with ``lock``."""
        for run in self._overlapping(lock):
            for held in run:
                if held.owner_key != lock.owner_key:
                    yield held

    def first_blocker(self, lock: LockRecord) -> LockRecord | None:
        """The conflicting lock with the lowest start."""
        firsts = (
            next((held for held in run if held.owner_key != lock.owner_key), None)
            for run in self._overlapping(lock)
        )
        return min(filter(None, firsts), key=by_start, default=None)

    def is_shut_out(self, lock: LockRecord) -> bool:
        """Whether another session has range locks on a file that is confined, or that ``lock``
        would confine."""
        if lock.kind is not LockKind.RANGE:
            return False
        return (lock.confines or self._locks.is_confined(lock.inode)) and self.has_others(lock)

    def has_others(self, lock: LockRecord) -> bool:
        """Whether another session holds a lock on the resource of ``lock``."""
        holders = self._locks.by_owner(*resource_of(lock)).sessions()
        return any(session != lock.session for session in holders)

    def _overlapping(self, lock: LockRecord) -> Iterator[Iterator[LockRecord]]:
        if self.is_shut_out(lock):
            held = self._locks.held(*resource_of(lock))
            return iter([(other for other in held if other.session != lock.session)])
        modes = (True, False) if lock.exclusive else (True,)
        return self._locks.overlapping(lock.inode, lock.kind, lock.start, lock.end, modes)

    def ahead(self, lock: LockRecord) -> Iterator[LockRecord]:
        """The earlier waiting locks that conflict with ``lock``, by ticket."""
        for earlier in self.waiting(resource_of(lock)):
            if earlier.ticket >= lock.ticket:
                return
            if conflict(earlier, lock):
                yield earlier

    def is_free(self, lock: LockRecord) -> bool:
        """Whether no held lock conflicts with ``lock``."""
        return next(self.blockers(lock), None) is None

    def may_be_granted(self, lock: LockRecord) -> bool:
        """Whether ``lock`` can be granted: no held lock conflicts with it, and it must overtake
        each waiting lock that is ahead of it."""
        return self.is_free(lock) and all(
            self._must_overtake(lock, earlier) for earlier in self.ahead(lock)
        )

    def would_deadlock(self, lock: LockRecord) -> bool:
        """Whether an owner that blocks ``lock`` waits for the owner of ``lock``: a deadlock.

        The wait may be direct or transitive, but only waits for held locks count.
        """
        return self._waits_for(
            [blocker.owner_key for blocker in self.blockers(lock)], lock.owner_key, 0
        )

    # --- the wait-for graph

    def _must_overtake(self, lock: LockRecord, earlier: LockRecord) -> bool:
        """Whether ``lock`` must overtake ``earlier``, which is ahead of it, because the owner of
        ``earlier`` waits for the owner of ``lock``.

        Only the queueing of locks older than ``lock`` counts. So only the youngest lock of a cycle
        overtakes.
        """
        owner_key = lock.owner_key
        if not self._locks.holds_any(owner_key) and not self._waits_elsewhere(lock):
            return False  # no owner waits for this owner
        return self._waits_for([earlier.owner_key], owner_key, lock.ticket)

    def _waits_elsewhere(self, lock: LockRecord) -> bool:
        return any(wait.ticket != lock.ticket for wait in self._waits_of(lock.owner_key))

    def _waits_for(self, first: Iterable[Owner], goal: Owner, older_than: int) -> bool:
        return any(goal in step for step in self._walk(first, older_than))

    def _walk(self, first: Iterable[Owner], older_than: int) -> Iterator[list[Owner]]:
        """Traverse the wait-for graph: yield the owners in ``first``, then step by step those that
        they wait for. Tickets below ``older_than`` also wait for the locks ahead of them."""
        todo = list(dict.fromkeys(first))
        seen = {*todo}
        yield [*todo]
        while todo:
            step = self._next(todo.pop(), older_than)
            yield step
            for owner_key in step:
                if owner_key not in seen:
                    seen.add(owner_key)
                    todo.append(owner_key)

    def _next(self, owner_key: Owner, older_than: int) -> list[Owner]:
        found: list[Owner] = []
        for wait in self._waits_of(owner_key):
            found += self._holders_against(wait)
            if wait.ticket < older_than:
                found += [earlier.owner_key for earlier in self.ahead(wait)]
        return found

    def _waits_of(self, owner_key: Owner) -> list[LockRecord]:
        found = self._waits.get(owner_key)
        if found is None:
            self._waits[owner_key] = found = self._locks.waits_of(owner_key)
        return found

    def _holders_against(self, wait: LockRecord) -> list[Owner]:
        found = self._holders.get(wait.ticket)
        if found is None:
            found = list(dict.fromkeys(blocker.owner_key for blocker in self.blockers(wait)))
            self._holders[wait.ticket] = found
        return found

    def _clear_caches(self) -> None:
        """Empty the caches after a change."""
        self._waits.clear()
        self._holders.clear()

    def _resources_reached(self, first: Iterable[Owner]) -> set[Resource]:
        """The resources awaited by these owners and by the owners that they wait for. If another
        owner starts to wait for these owners, locks on those resources may overtake others."""
        reached = {owner for step in self._walk(first, NEWEST) for owner in step}
        return {resource_of(wait) for owner in reached for wait in self._waits_of(owner)}

    # --- changes

    def take(self, lock: LockRecord, token: int) -> LockRecord:
        """Grant a lock. Other locks that become grantable as a result get the same ``token``."""
        held, moved = self._grant(lock, token)
        self.grant_waiting(moved, token)
        return held

    def _grant(self, lock: LockRecord, token: int) -> tuple[LockRecord, set[Resource]]:
        """Grant a lock, replacing its owner's locks in the range.

        Also return the resources on which other locks may have become grantable: the lock's own
        resource if the replaced lock was stronger and, if the owner is also waiting, the resources
        that ``_resources_reached`` finds for it.
        """
        after_loss = self._locks.is_lost(lock.inode)
        if after_loss:
            self._locks.set_lost(lock.inode, False)
        held = lock._replace(token=token, after_loss=after_loss, confines=False)
        own = self.own(lock)
        moved = set[Resource]()
        if not lock.exclusive and any(
            own_lock.exclusive and overlap(own_lock, lock) for own_lock in own
        ):
            moved.add(resource_of(lock))
        self._locks.change(own, replace(own, held))
        if lock.confines:
            self._locks.confine(lock.inode)
        self._clear_caches()
        if self._waits_of(lock.owner_key):
            moved |= self._resources_reached([lock.owner_key])
        return held, moved

    def release(self, lock: LockRecord) -> None:
        """Release the locks of the owner of ``lock`` in its range."""
        own = self.own(lock)
        self._locks.change(own, carve(own, lock.start, lock.end))
        self._clear_caches()

    def release_all(self, resource: Resource, session: int) -> list[LockRecord]:
        """Release and return all locks of a session on a resource."""
        held = self._locks.by_owner(*resource).of_session(session)
        for lock in held:
            self._locks.change([lock], [])
        self._clear_caches()
        return held

    def add_wait(self, lock: LockRecord, token: int) -> None:
        """Add a waiting lock. The owners that block it, or the owners that they wait for, may then
        overtake others: their locks get ``token``. (The owners that it queues behind may not,
        because the queueing of the youngest lock does not count.)"""
        self._locks.add_wait(lock)
        self._clear_caches()
        self._waiting.pop(resource_of(lock), None)
        self.grant_waiting(
            self._resources_reached([blocker.owner_key for blocker in self.blockers(lock)]), token
        )

    def drop_wait(self, lock: LockRecord) -> None:
        """Remove a waiting lock from the queue."""
        self._locks.drop_wait(lock)
        self._clear_caches()
        resource = resource_of(lock)
        self._waiting[resource] = [
            other for other in self.waiting(resource) if other.ticket != lock.ticket
        ]

    def grant_waiting(self, resources: Iterable[Resource], token: int) -> None:
        """Grant all grantable waiting locks on these resources, the oldest first."""
        todo = {*resources}
        while not self._grant_oldest(todo, token):
            pass

    def _grant_oldest(self, todo: set[Resource], token: int) -> bool:
        """Make one pass. False: start again, because an older lock may have become grantable."""
        waiting = [lock for resource in todo for lock in self.waiting(resource)]
        for lock in sorted(waiting, key=lambda lock: lock.ticket):
            if self.may_be_granted(lock):
                moved = self._serve(lock, token)
                if moved:
                    todo |= moved
                    return False
        return True

    def grant_out_of_order(self, lock: LockRecord, token: int) -> None:
        """Grant a waiting lock if it is free, whichever locks are ahead of it."""
        if self.is_free(lock):
            self.grant_waiting(self._serve(lock, token), token)

    def _serve(self, lock: LockRecord, token: int) -> set[Resource]:
        """Grant a waiting lock. For the result, see ``_grant``."""
        self.drop_wait(lock)
        _, moved = self._grant(lock, token)
        self._granted.setdefault(lock.session, []).append((lock.ticket, token))
        return moved

    def effects(self) -> list[Effect]:
        """The effects that notify sessions of granted locks."""
        return [LocksGranted(session, grants) for session, grants in self._granted.items()]


def resource_of(lock: LockRecord) -> Resource:
    """The resource of a lock."""
    return Resource(lock.inode, lock.kind)
