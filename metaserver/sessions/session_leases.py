"""Tracks the expiry of each session by the leader's clock. Does no I/O: the caller passes the time.

For the client, a session lease of ``lease_ms`` begins when it *sent* its request. The leader waits
longer by the maximum drift between the two clocks, so the client always stops first.
"""

from ...fs.limits import CLOCK_DRIFT_MS, CLOCK_DRIFT_PARTS

_MS = 10**6


class SessionLeases:
    """One deadline for each live session.

    A session is in ``_deadlines`` from its first renewal until it expires, and then in ``_expired``
    until it ends; never in both. ``_revoked`` is the part of ``_deadlines`` that cannot be renewed.
    """

    def __init__(self, lease_ms: int, *, earlier_ms: int = 0, now_ns: int = 0) -> None:
        """``earlier_ms``: the longest session lease that earlier leaders may have granted. It may
        have begun just before ``now_ns``, so no session expires within that time."""
        self.lease_ms = lease_ms
        self._wait_ns = _waited_ns(lease_ms)
        self.earlier_until_ns = now_ns + _waited_ns(earlier_ms) if earlier_ms else 0
        self._deadlines: dict[int, int] = {}
        self._expired: set[int] = set()
        self._revoked: set[int] = set()

    def renew(self, session: int, now_ns: int) -> None:
        """Renew a session lease, unless the session has expired or is revoked."""
        if session not in self._expired and session not in self._revoked:
            # Removed first: the dict stays in the order of the deadlines.
            self._deadlines.pop(session, None)
            self._deadlines[session] = now_ns + self._wait_ns

    def is_alive(self, session: int) -> bool:
        return session in self._deadlines and session not in self._revoked

    def expire(self, now_ns: int) -> list[int]:
        """Mark and return the sessions whose session lease has just ended."""
        if now_ns < self.earlier_until_ns:
            return []
        expired: list[int] = []
        for session, deadline_ns in self._deadlines.items():
            if deadline_ns > now_ns:
                break
            expired.append(session)
        for session in expired:
            del self._deadlines[session]
            self._expired.add(session)
        self._revoked.difference_update(expired)
        return expired

    def revoke(self, session: int) -> None:
        """Refuse the session from now on. It still expires only at its deadline: until then its
        client may rely on the session lease, because it may not know of the revocation."""
        if session in self._deadlines:
            self._revoked.add(session)

    def expire_now(self, session: int) -> None:
        """Expire a session that its client has abandoned, so nothing relies on its remaining
        time."""
        if self._deadlines.pop(session, None) is not None:
            self._revoked.discard(session)
            self._expired.add(session)

    def idle_ns(self, session: int, now_ns: int) -> int:
        """The time since the last renewal; a whole session lease if the session has expired."""
        return max(0, now_ns + self._wait_ns - self._deadlines.get(session, now_ns))

    def left_ns(self, session: int, now_ns: int) -> int:
        """The time until the session expires without a renewal."""
        if session not in self._deadlines:
            return 0
        return max(self._deadlines[session], self.earlier_until_ns, now_ns) - now_ns

    def expired(self) -> list[int]:
        """Sessions that expired and whose end is not in the log yet."""
        return sorted(self._expired)

    def end(self, session: int) -> None:
        """Forget an ended session."""
        self._deadlines.pop(session, None)
        self._expired.discard(session)
        self._revoked.discard(session)

    def next_deadline_ns(self) -> int | None:
        """When the next session expires; None when there is no session."""
        first_ns = next(iter(self._deadlines.values()), None)
        return None if first_ns is None else max(first_ns, self.earlier_until_ns)


def _waited_ns(lease_ms: int) -> int:
    """How long the leader waits: until the session lease has ended by the slowest client clock."""
    return int((lease_ms + lease_ms / CLOCK_DRIFT_PARTS + CLOCK_DRIFT_MS) * _MS)
