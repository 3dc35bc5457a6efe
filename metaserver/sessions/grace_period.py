"""The grace period, in which sessions reclaim their state (RFC 8881 section 8.4.2). Pure.

After a failover, only the sessions know which files they have open and which leases the previous
leader granted. Until each session in the state has resumed or ended, the leader defers every
decision that could conflict with them.

A missing session cannot hold a lease on an inode on which another session has held a write lease
continuously, nor on an inode created in this term. So work on those inodes can continue.
"""

from collections.abc import Collection, Iterable

from ...fs.flight_recorder import NO_INODE, recorder
from ..state.records import SessionRecord
from .leases import Leases


class GracePeriod:
    """The *missing* sessions, which have not reclaimed yet. A later session is never among them."""

    def __init__(
        self,
        sessions: Iterable[SessionRecord] = (),
        with_logs: Collection[int] = (),
        leases: Leases | None = None,
        next_inode: int = 0,
    ) -> None:
        """``with_logs``: the sessions that may hold unsent changes. ``leases``: this leader's lease
        table. ``next_inode``: the first inode number that is created in this term."""
        records = list(sessions)
        self._all = {record.session for record in records}
        self._with_leases = {record.session for record in records if record.leases}
        self._with_logs = self._all.intersection(with_logs)
        self._leases = leases or Leases()
        self._next_inode = next_inode
        if self._all:
            recorder.record(NO_INODE, "grace period began", missing=len(self._all))

    def reclaimed(self, session: int) -> None:
        """Record that a session has reported what it holds, or has ended."""
        if self._all == {session}:
            recorder.record(NO_INODE, "grace period ended")
        self._all.discard(session)
        self._with_leases.discard(session)
        self._with_logs.discard(session)

    @property
    def is_active(self) -> bool:
        """Whether any session is missing."""
        return bool(self._all)

    @property
    def lease_holders(self) -> int:
        """The number of missing sessions that may hold leases."""
        return len(self._with_leases)

    @property
    def log_owners(self) -> int:
        """The number of missing sessions that may hold changes that are not in the state."""
        return len(self._with_logs)

    def others_may_have_changes(self, session: int) -> bool:
        """Whether a missing session other than this one may hold changes."""
        return len(self._with_logs) > (session in self._with_logs)

    def others_may_have_leases(self, session: int) -> bool:
        """Whether a missing session other than this one may hold leases."""
        return len(self._with_leases) > (session in self._with_leases)

    def may_hold_lease(self, session: int, inodes: Iterable[int]) -> bool:
        """Whether a missing session other than this one may hold a lease on one of these inodes."""
        return any(
            inode < self._next_inode and not self._leases.is_exclusive_to(session, inode)
            for inode in inodes
        )
