"""Tracks which session has which inode open, in the leader's memory only.

After a failover the sessions report their open files again. No file may be deleted until all have
done so. A file that a client opened under a lease is not in this table until the client announces
it.
"""

from collections.abc import Iterable

from .arbiter import GracePeriod


class OpenFiles:
    """Sessions, and the inodes that they have open."""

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
        held = self._inodes.get(session, set())
        closed: list[int] = []
        for inode in held.intersection(inodes):
            held.discard(inode)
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
