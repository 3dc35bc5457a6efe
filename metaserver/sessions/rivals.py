"""Knows which sessions have a *rival*: a live or silent session of another client that can create
names. Does no I/O.

A mount with a rival buffers no call that can take a lock file (`client/cache/claim_rule.py`). The
sessions are in the replicated state, but their clients are only in the leader's memory. So after a
failover, each session is a rival of all others until it has resumed.
"""

from collections.abc import Callable, Iterable

from ...fs.messages.meta import Rivalry


class Rivals:
    """The sessions that can create names, by client."""

    def __init__(self, sessions: Iterable[int], announce: Callable[[int, Rivalry], None]) -> None:
        """``sessions``: the live and silent ones. ``announce`` tells a session of a change."""
        self._announce = announce
        self._client_of = {session: -session for session in sessions}
        """A session whose client is not known counts as a client with its negated id."""
        self._sessions_of = {client: {session} for session, client in self._client_of.items()}
        self._version = 1

    @property
    def now(self) -> Rivalry:
        """The fact for every session that can create names."""
        return Rivalry(self._version, len(self._sessions_of) > 1)

    def add(self, session: int, client: int) -> None:
        """Record the client of a session, which learns the result from its reply. ``client``: see
        ``OpenSession``."""
        had_rivals = len(self._sessions_of) > 1
        self._discard(session)
        client = self._client_of[session] = client if client > 0 else -session
        self._sessions_of.setdefault(client, set()).add(session)
        self._changed(had_rivals, session)

    def remove(self, session: int) -> None:
        """Record that a session has ended entirely, or cannot create names."""
        had_rivals = len(self._sessions_of) > 1
        self._discard(session)
        self._changed(had_rivals, session)

    def _discard(self, session: int) -> None:
        if (client := self._client_of.pop(session, None)) is not None:
            self._sessions_of[client].remove(session)
            if not self._sessions_of[client]:
                del self._sessions_of[client]

    def _changed(self, had_rivals: bool, cause: int) -> None:
        # Only between one client and two, so the announcements do not grow with the cluster.
        if had_rivals != (len(self._sessions_of) > 1):
            self._version += 1
            for session in self._client_of:
                if session != cause:
                    self._announce(session, self.now)
