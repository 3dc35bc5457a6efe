"""Releases the locks of a session that ends, for instance because its client has died."""

from ....fs.messages.locks import LockKind
from ..effects import Effect
from .table import Locks
from .wait_queue import Arbiter, Resource, resource_of


def end_locks(locks: Locks, session: int, *, expired: bool, token: int) -> list[Effect]:
    """Remove all held and waiting locks of a session, and return the effects for other sessions.

    A session that held an exclusive lock when it expired may still be writing, and a holder that
    was notified of an earlier loss may not have acted on it. Both cases are flagged for the next
    grant.
    """
    arbiter = Arbiter(locks)
    resources: set[Resource] = set()
    for lock in locks.waits_in(session):
        arbiter.drop_wait(lock)
        resources.add(resource_of(lock))
    for inode in locks.inodes_of(session):
        for kind in LockKind:
            released = arbiter.release_all(Resource(inode, kind), session)
            if released:
                resources.add(Resource(inode, kind))
            if expired and any(lock.exclusive or lock.after_loss for lock in released):
                locks.set_lost(inode, True)
    arbiter.grant_waiting(resources, token)
    return arbiter.effects()
