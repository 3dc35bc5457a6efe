"""Test helpers that act as lock owners on a state."""

from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.locks import LockAnswer, LockKind, SetLock, TestLock, Unlock, Withdraw
from tidefs.metaserver.state.effects import LocksGranted
from tidefs.metaserver.state.locks.queries import blocking_lock, list_locks, session_locks

SHARED, EXCLUSIVE = False, True
QueryLock = TestLock
"""An alias that pytest does not collect as a test."""


class Process:
    """One owner in one session. A process that locks with flock has one open file in this test."""

    sequence = 0

    def __init__(self, cluster, session, owner=1):
        self.cluster = cluster
        self.session = session
        self.owner = owner

    def apply(self, request):
        """Apply a request and return the reply, which may be an error."""
        Process.sequence += 1
        return self.cluster.apply(
            request, session=self.session, slot=self.owner % 64, sequence=Process.sequence
        )

    def ask(self, request):
        """Apply a request and return the reply or the error code."""
        reply = self.apply(request)
        return reply.code if isinstance(reply, TideError) else reply

    def lock(self, inode, exclusive, start=0, end=LOCK_END, *, wait=False, kind=LockKind.RANGE):
        """Return "held", the ticket of the waiting request, or an error code."""
        request = SetLock(inode, kind, self.owner, exclusive, start, end, wait, 40 + self.owner)
        self.answer = reply = self.ask(request)
        if not isinstance(reply, LockAnswer):
            return reply
        return "held" if reply.token else reply.ticket

    def flock(self, inode, exclusive, *, wait=False):
        return self.lock(inode, exclusive, wait=wait, kind=LockKind.WHOLE)

    def unlock(self, inode, start=0, end=LOCK_END, *, kind=LockKind.RANGE):
        """Unlock, and return (session, ticket) of each request that is granted as a result."""
        reply = self.apply(Unlock(inode, kind, self.owner, start, end))
        assert not isinstance(reply, TideError), reply
        return granted(self.cluster)

    def funlock(self, inode):
        return self.unlock(inode, kind=LockKind.WHOLE)

    def withdraw(self, inode, ticket):
        return self.apply(Withdraw(inode, ticket))

    def test(self, inode, exclusive, start=0, end=LOCK_END, *, kind=LockKind.RANGE):
        """Return (exclusive, start, end, pid) of the conflicting lock, or None."""
        request = QueryLock(self.session, inode, kind, self.owner, exclusive, start, end)
        found = blocking_lock(self.cluster.state.tables, request).locks
        if not found:
            return None
        return found[0].exclusive, found[0].start, found[0].end, found[0].pid

    def held(self, inode, *, kind=LockKind.RANGE):
        """Return (exclusive, start, end) of each lock that this owner holds."""
        return [
            (lock.exclusive, lock.start, lock.end)
            for lock in list_locks(self.cluster.state.tables, inode, 0, 100).locks
            if lock.token and (lock.session, lock.owner) == (self.session, self.owner)
            if lock.kind is kind
        ]

    def standing(self):
        return session_locks(self.cluster.state.tables, self.session)


def granted(cluster):
    """Return (session, ticket) of each grant of the last entry, whose index must be the token."""
    found = []
    for effect in cluster.effects:
        if isinstance(effect, LocksGranted):
            for ticket, token in effect.grants:
                assert token == cluster.index
                found.append((effect.session, ticket))
    return found
