"""Tracks which session has which inode open, in the leader's memory only.

After a failover the sessions report their open files again. No file may be deleted until all have
done so. A file that a client opened under a lease is not in this table until the client announces
it, or its session falls silent (``LeasedOpens``).
"""

from collections.abc import Iterable
from itertools import islice

from ...fs.limits import SILENT_OPEN_FILES_MAX
from .arbiter import GracePeriod
from .leases import Leases


class OpenFiles:
    """Sessions, and the inodes that they have open.

    ``_inodes`` (by session) and ``_holders`` (by inode) contain the same pairs. An inode leaves
    ``_holders`` with its last session; a session stays in ``_inodes`` until it ends.
    """

    def __init__(self, grace_period: GracePeriod | None = None) -> None:
        self._grace_period = grace_period or GracePeriod()
        self._inodes: dict[int, set[int]] = {}
        self._holders: dict[int, set[int]] = {}

    @property
    def settled(self) -> bool:
        """Whether all sessions have reported their open files."""
        return not self._grace_period.is_active

    def is_open(self, inode: int) -> bool:
        return inode in self._holders

    def is_open_in(self, session: int, inode: int) -> bool:
        return session in self._holders.get(inode, ())

    def holders(self, inode: int) -> list[int]:
        """The sessions that have the inode open."""
        return sorted(self._holders.get(inode, ()))

    def of(self, session: int) -> list[int]:
        """The inodes that the session has open."""
        return sorted(self._inodes.get(session, ()))

    def count_of(self, session: int) -> int:
        """The number of inodes that the session has open."""
        return len(self._inodes.get(session, ()))

    def open(self, session: int, inode: int) -> None:
        """Record that the session has the inode open. The call is idempotent."""
        self._inodes.setdefault(session, set()).add(inode)
        self._holders.setdefault(inode, set()).add(session)

    def release(self, session: int, inodes: Iterable[int]) -> list[int]:
        """Record that the session has closed these inodes. Return those that no session has open
        now."""
        opened = self._inodes.get(session, set())
        closed: list[int] = []
        for inode in opened.intersection(inodes):
            opened.discard(inode)
            holders = self._holders[inode]
            holders.discard(session)
            if not holders:
                del self._holders[inode]
                closed.append(inode)
        return sorted(closed)

    def resume(self, session: int, inodes: Iterable[int]) -> list[int]:
        """Replace the session's set of open inodes. Return the closed ones that no session has
        open."""
        wanted = set(inodes)
        closed = self.release(session, self._inodes.get(session, set()) - wanted)
        for inode in wanted:
            self.open(session, inode)
        return closed

    def end(self, session: int) -> list[int]:
        """Close all inodes of an ended session. Return those that no session has open now."""
        closed = self.release(session, list(self._inodes.get(session, ())))
        self._inodes.pop(session, None)
        return closed


class LeasedOpens:
    """The files that each live session had open at its last keep-alive. A report needs no Release,
    because it counts only when the session falls silent."""

    def __init__(self, leases: Leases) -> None:
        self._leases = leases
        self._reported: dict[int, set[int]] = {}

    def report(self, session: int, opened: Iterable[int], closed: Iterable[int]) -> None:
        """Apply the lists of a ``KeepAlive``."""
        reported = self._reported.setdefault(session, set())
        reported.difference_update(closed)
        reported.update(islice(opened, SILENT_OPEN_FILES_MAX - len(reported)))

    def of(self, session: int) -> list[int]:
        """The reported files on which the session has a lease. The lease proves that it may open
        them. When a lease ends, the client announces the open."""
        reported = self._reported.get(session, ())
        return [inode for inode in reported if self._leases.is_held_by(session, inode)]

    def forget(self, session: int) -> None:
        self._reported.pop(session, None)
