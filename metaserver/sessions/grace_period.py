"""After a failover sessions reclaim what they hold (RFC 8881 section 8.4.2). Pure.

Only the sessions know which files they have open, and what the leader before has promised them.
Until each session of the state has resumed or ended, nothing is decided that could be wrong.

A missing session cannot have been promised what another session holds exclusively all the time, nor
an inode that is created in this term. So each session can go on with those.
"""

from collections.abc import Collection, Iterable

from ..state.records import SessionRecord
from .leases import Leases


class GracePeriod:
    """The sessions that have not reclaimed yet. A session that begins later is never among them."""

    def __init__(
        self,
        sessions: Iterable[SessionRecord] = (),
        with_logs: Collection[int] = (),
        leases: Leases | None = None,
        next_inode: int = 0,
    ) -> None:
        """``with_logs``: the sessions that may hold changes which they have not sent yet.
        ``leases``: those of this leader. ``next_inode``: from this number on, inodes are created
        in this term."""
        records = list(sessions)
        self._all = {record.session for record in records}
        self._with_leases = {record.session for record in records if record.leases}
        self._with_logs = self._all.intersection(with_logs)
        self._leases = leases or Leases()
        self._next_inode = next_inode

    def reclaimed(self, session: int) -> None:
        """The session has said what it holds, or is over."""
        self._all.discard(session)
        self._with_leases.discard(session)
        self._with_logs.discard(session)

    @property
    def is_active(self) -> bool:
        """Whether any session is missing."""
        return bool(self._all)

    @property
    def lease_holders(self) -> int:
        """How many missing sessions may hold promises."""
        return len(self._with_leases)

    @property
    def log_owners(self) -> int:
        """How many missing sessions may hold changes that are not in the state."""
        return len(self._with_logs)

    def others_may_have_changes(self, session: int) -> bool:
        """Whether a missing session other than this one may hold changes."""
        return len(self._with_logs) > (session in self._with_logs)

    def others_may_have_leases(self, session: int) -> bool:
        """Whether a missing session other than this one may hold promises."""
        return len(self._with_leases) > (session in self._with_leases)

    def may_know(self, session: int, inodes: Iterable[int]) -> bool:
        """Whether a session that is missing, other than this one, can have been promised one of
        these inodes."""
        return any(
            inode < self._next_inode and not self._leases.is_exclusive_to(session, inode)
            for inode in inodes
        )
