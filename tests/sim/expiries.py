"""What the metaservers have logged about expired sessions, and the losses that mounts report.

``conditions.py`` excuses nothing after an outage without these facts (``docs/design/outages.md``).
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

import trio
from tidefs.client.salvage import LostChange
from tidefs.metaserver.state.effects import (
    Effect,
    LocksRevoked,
    SessionEnded,
    SessionSilenced,
    SilenceEnded,
)

Subject = int | tuple[int, bytes]
"""An inode, or a name in a directory."""


@dataclass
class Session:
    """``expired_s``: when its lease ended. ``revoked_s``: when it first lost a lock, or ended
    without being reclaimed."""

    host: str
    began_s: float
    expired_s: float = inf
    revoked_s: float = inf
    is_silent: bool = False


class Loss(NamedTuple):
    """A change that a mount has given to salvage. ``subjects``: its files and names."""

    at_s: float
    change: LostChange
    subjects: frozenset[Subject]


class Expiries:
    """The record of one run."""

    def __init__(self) -> None:
        self.sessions: dict[int, Session] = {}
        self.losses: defaultdict[str, list[Loss]] = defaultdict(list)
        self._expired: defaultdict[str, list[Session]] = defaultdict(list)
        self._changes: defaultdict[Subject, list[tuple[float, str]]] = defaultdict(list)

    def started(self, session: int, host: str) -> None:
        self.sessions[session] = Session(host, trio.current_time())

    def happened(self, effect: Effect) -> None:
        """Record an effect of a log entry."""
        now_s = trio.current_time()
        session = self.sessions.get(getattr(effect, "session", 0))
        if session is None:
            return
        match effect:
            case SessionSilenced() | SessionEnded(expired=True):
                session.expired_s, session.is_silent = now_s, isinstance(effect, SessionSilenced)
                self._expired[session.host].append(session)
            case SilenceEnded():
                session.is_silent = False
        match effect:
            case LocksRevoked() | SilenceEnded(heir=0) | SessionEnded(expired=True):
                session.revoked_s = min(session.revoked_s, now_s)

    def changed(self, session: int, subject: Subject) -> None:
        """Record a change. The leader's own changes are no client's."""
        if session in self.sessions:
            self._changes[subject].append((trio.current_time(), self.sessions[session].host))

    def of(self, host: str) -> list[Session]:
        """The sessions of a host whose leases have ended."""
        return self._expired[host]

    def silent(self) -> dict[int, Session]:
        return {number: one for number, one in self.sessions.items() if one.is_silent}

    def was_contested(self, session: Session, subjects: Iterable[Subject], by_s: float) -> bool:
        """Whether an expired session has suffered a revocation by this time, or another client has
        changed one of the subjects since the expiry."""
        return session.revoked_s <= by_s or any(
            host != session.host and session.expired_s <= at_s <= by_s
            for subject in subjects
            for at_s, host in self._changes[subject]
        )
