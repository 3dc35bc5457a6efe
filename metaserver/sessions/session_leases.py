"""Until when each session is alive, by the leader's clock. Pure: every call is given the time.

For the client a lease of ``lease_ms`` begins when it *sent* its request. The leader waits longer,
by as much as the two clocks may drift apart, so the client always stops first.
"""

from ...fs.limits import CLOCK_DRIFT_MS, CLOCK_DRIFT_PARTS

_MS = 10**6


class SessionLeases:
    """One deadline for each living session."""

    def __init__(self, lease_ms: int, *, earlier_ms: int = 0, now_ns: int = 0) -> None:
        """``earlier_ms``: the longest lease that earlier leaders may have given. It may have begun
        just before ``now_ns``, so no session expires within it."""
        self.lease_ms = lease_ms
        self._wait_ns = _waited_ns(lease_ms)
        self.earlier_until_ns = now_ns + _waited_ns(earlier_ms) if earlier_ms else 0
        self._deadlines: dict[int, int] = {}
        self._expired: set[int] = set()
        self._revoked: set[int] = set()

    def renew(self, session: int, now_ns: int) -> None:
        """The session was heard of. That has no effect if it has expired or is revoked."""
        if session not in self._expired and session not in self._revoked:
            # Removed first: the dict stays in the order of the deadlines.
            self._deadlines.pop(session, None)
            self._deadlines[session] = now_ns + self._wait_ns

    def is_alive(self, session: int) -> bool:
        return session in self._deadlines and session not in self._revoked

    def expire(self, now_ns: int) -> list[int]:
        """Sessions whose lease has just ended."""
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
        """Refuse the session from now on. It still expires at its deadline and not before: until
        then its client may rely on the lease, for it may not know yet that it is revoked."""
        if session in self._deadlines:
            self._revoked.add(session)

    def expire_now(self, session: int) -> None:
        """The client has given the session up, so nothing relies on the rest of its lease."""
        if self._deadlines.pop(session, None) is not None:
            self._revoked.discard(session)
            self._expired.add(session)

    def idle_ns(self, session: int, now_ns: int) -> int:
        """The time since the last renewal; a whole lease if the session has expired."""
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
        """The session is over."""
        self._deadlines.pop(session, None)
        self._expired.discard(session)
        self._revoked.discard(session)

    def next_deadline_ns(self) -> int | None:
        """When the next session expires; None when there is no session."""
        first_ns = next(iter(self._deadlines.values()), None)
        return None if first_ns is None else max(first_ns, self.earlier_until_ns)


def _waited_ns(lease_ms: int) -> int:
    """How long the leader waits: until the lease is over by the slowest clock of a client."""
    return int((lease_ms + lease_ms / CLOCK_DRIFT_PARTS + CLOCK_DRIFT_MS) * _MS)
