"""The client's side of the lease protocol (`fs/messages/leases.py`). Does no I/O.

``LeaseTable`` has the state of each inode. An inode is *in use* while it has changes or lock
releases that the servers have not applied. ``A/B``: A if the inode is in use, otherwise B.

| event         | NONE     | SHARED | WRITE          | UNCACHED       | RETURNING        |
|---------------|----------|--------|----------------|----------------|------------------|
| granted       | SHARED   |        |                | WRITE/SHARED   | RETURNING/SHARED |
| granted_write | UNCACHED | WRITE  |                |                |                  |
| forgotten     |          | NONE   | UNCACHED/NONE  | UNCACHED/NONE  |                  |
| recalled      |          | NONE   | RETURNING/NONE | RETURNING/NONE | RETURNING/NONE   |
| returned      |          |        |                |                | NONE             |
| downgraded    |          |        | WRITE/SHARED   | UNCACHED/NONE  | RETURNING/NONE   |
| disconnected  |          | NONE   | WRITE/NONE     | UNCACHED/NONE  | RETURNING/NONE   |
| expired       |          | NONE   | NONE           | NONE           | NONE             |

A lease may be used only while the session lease lasts. ``Generations`` decides which grants reach
the table. `tests/lease_check/` checks both classes, with the leader's, in all interleavings.
"""

from collections.abc import Callable, Container, Hashable, Iterable
from enum import Enum
from typing import Any

import msgspec

from ...fs.flight_recorder import NO_INODE, recorder
from ...fs.messages.leases import Recall

OLDEST = 1
"""The generation of a lease without a number from this connection. Every recall ends it."""


class LeaseState(Enum):
    """What this client may do with an inode."""

    NONE = 0
    SHARED = 1
    """Read the cache."""
    WRITE = 2
    """Read the cache, and begin and finish changes."""
    UNCACHED = 3
    """Finish changes. The write lease lasts, but the cached attributes were dropped."""
    RETURNING = 4
    """Finish changes. The write lease was recalled, and lasts until the recall is answered."""


class _WriteLease(msgspec.Struct, gc=False):
    state: LeaseState
    generation: int
    number: int
    """Identifies the lease on this client, also after it was reclaimed on another connection."""


class LeaseTable:
    """The leases of one mount. ``is_in_use`` tests an inode."""

    def __init__(self, is_in_use: Callable[[int], bool]) -> None:
        self.readable: dict[int, int] = {}
        """The generations of the inodes in the states SHARED and WRITE. Read-only."""
        self.connection = 1
        """Changes whenever all shared leases end."""
        self._is_in_use = is_in_use
        self._write: dict[int, _WriteLease] = {}
        self._reclaimed: list[int] = []
        self._numbers = 0

    # --- queries

    def state(self, inode: int) -> LeaseState:
        lease = self._write.get(inode)
        if lease is not None:
            return lease.state
        return LeaseState.SHARED if inode in self.readable else LeaseState.NONE

    def may_change(self, inode: int) -> bool:
        """Whether the state is WRITE."""
        return inode in self._write and inode in self.readable

    def may_finish(self, inode: int) -> bool:
        """Whether the leader counts this session as the holder of the write lease."""
        return inode in self._write

    def is_returning(self, inode: int) -> bool:
        return self.state(inode) is LeaseState.RETURNING

    def number(self, inode: int, since: int = 0) -> int:
        """The number of the lease in state WRITE, or 0. With ``since``, the lease must have lasted
        since that generation."""
        lease = self._write.get(inode)
        if lease is None or lease.state is not LeaseState.WRITE or 0 < since < lease.generation:
            return 0
        return lease.number

    # --- events of single inodes

    def granted(self, inode: int, generation: int) -> None:
        """The cache has received the inode's attributes with a lease. A lease that is held retains
        its generation, because this grant may have overtaken its recall."""
        lease = self._write.get(inode)
        if lease is None:
            self.readable.setdefault(inode, generation)
        elif lease.state is not LeaseState.WRITE and not self._is_in_use(inode):
            self._enter(inode, lease, LeaseState.SHARED)
        elif lease.state is LeaseState.UNCACHED:
            self._enter(inode, lease, LeaseState.WRITE)

    def granted_all(self, inodes: Iterable[int], generation: int) -> None:
        """``granted`` for each inode."""
        for inode in inodes:
            if inode in self._write:
                self.granted(inode, generation)
            else:
                self.readable.setdefault(inode, generation)

    def granted_write(self, inode: int, generation: int) -> None:
        """A write lease was granted, or this client has created the inode under one."""
        if inode not in self._write:
            self._numbers += 1
            state = LeaseState.WRITE if inode in self.readable else LeaseState.UNCACHED
            lease = self._write[inode] = _WriteLease(state, generation, self._numbers)
            self._enter(inode, lease, state)

    def forgotten(self, inode: int) -> None:
        """The cached attributes were evicted or invalidated."""
        if not self.is_returning(inode):
            self._end(inode, LeaseState.UNCACHED)

    def recalled(self, inode: int, generation: int = 0) -> None:
        """End a lease of at most this generation; with 0, of any."""
        lease = self._write.get(inode)
        granted_in = self.readable.get(inode, OLDEST) if lease is None else lease.generation
        if not 0 < generation < granted_in:
            self._end(inode, LeaseState.RETURNING)

    def returned(self, inode: int, generation: int, connection: int) -> None:
        """The work of a recall is finished. A later connection has reclaimed the lease."""
        lease = self._write.get(inode)
        if lease is None or connection != self.connection or 0 < generation < lease.generation:
            return
        if lease.state is LeaseState.RETURNING:
            self._enter(inode, lease, LeaseState.NONE)

    def _end(self, inode: int, if_in_use: LeaseState) -> None:
        lease = self._write.get(inode)
        if lease is None:
            self.readable.pop(inode, None)
        else:
            self._enter(inode, lease, if_in_use if self._is_in_use(inode) else LeaseState.NONE)

    def _enter(self, inode: int, lease: _WriteLease, state: LeaseState) -> None:
        lease.state = state
        if state is LeaseState.WRITE or state is LeaseState.SHARED:
            self.readable[inode] = lease.generation
        else:
            self.readable.pop(inode, None)
        if state is LeaseState.NONE or state is LeaseState.SHARED:
            del self._write[inode]
        if recorder.is_on:
            recorder.record(inode, "write lease", state=state.name, generation=lease.generation)

    # --- events of the session

    def downgraded(self, wanted: Container[int]) -> list[int]:
        """Retain only the write leases that are in use or ``wanted``, and return their inodes."""
        for inode, lease in list(self._write.items()):
            if inode not in wanted and not self._is_in_use(inode):
                is_cached = lease.state is LeaseState.WRITE
                self._enter(inode, lease, LeaseState.SHARED if is_cached else LeaseState.NONE)
        return sorted(self._write)

    def disconnected(self) -> list[int]:
        """The session is about to be resumed. Return the inodes whose write leases it reclaims."""
        self._reclaimed = [inode for inode in self._write if self._is_in_use(inode)]
        self._retain(self._reclaimed)
        return self._reclaimed

    def connected(self) -> None:
        """The session is open on a new connection, and holds only what it has reclaimed."""
        self._retain(self._reclaimed)
        self._reclaimed = []

    def expired(self) -> None:
        """The session has ended."""
        self._reclaimed = []
        self._retain(())

    def _retain(self, inodes: Iterable[int]) -> None:
        recorder.record(NO_INODE, "all leases ended")
        self.connection += 1
        self.readable.clear()
        self._write = {inode: self._write[inode] for inode in inodes if inode in self._write}
        for inode, lease in self._write.items():
            lease.generation = OLDEST
            self._enter(inode, lease, lease.state)


class Generations:
    """Voids the grants that a task processes after their recall, or after their connection."""

    def __init__(self) -> None:
        self.epoch = 0
        """Generations are comparable within one epoch. A request notes it before it is sent."""
        self._ended = 0

    def end_all(self) -> None:
        """The connection or the session changes."""
        self.epoch += 1
        self._ended = 0

    def end(self, generation: int) -> None:
        """A recall or a downgrade has arrived. 0: without a generation, as for quota budgets."""
        if generation:
            self._ended = max(self._ended, generation)
        else:
            self.epoch += 1

    def checked(self, reply: Any, epoch: int) -> Any:
        """The reply to a request of ``epoch``, without a grant that may have ended."""
        generation = getattr(reply, "leased", False)
        if not generation or (epoch == self.epoch and generation > self._ended):
            return reply
        return msgspec.structs.replace(reply, leased=False)


def identity_of(recall: Recall) -> Hashable:
    """What a recall shares with its repetitions on one connection. Recalls without a generation
    can be equal and yet concern different leases, so each of them must be handled."""
    return recall.generation or tuple(recall.inodes)
