"""Records which locks the lockers assume they hold, and checks that these beliefs are consistent.

A belief counts as long as its client may act on it: the client is running, is in the session in
which the lock was granted or reclaimed, and its session lease is valid by its own clock. No two
such beliefs may conflict, and the metaservers must know each. A locker whose lock was revoked gets
an error at its next use of the file; until then its belief is wrong but harmless.
"""

from collections.abc import Callable
from typing import NamedTuple

from .conditions import ViolationError
from .lock_ledger import Ledger, Range, without
from .lock_watch import Lease


class Client(NamedTuple):
    """One run of a mount."""

    lease: Lease
    now_ns: Callable[[], int]

    def counts(self, session: int) -> bool:
        """Whether the client may act on the grants of this session."""
        lease = self.lease
        return lease.session == session and lease.lease_until_ns > self.now_ns()


class Belief(NamedTuple):
    """A locker's belief that it holds a lock, with a fencing token of at most ``token``."""

    name: str
    client: Client
    what: Range
    token: int

    @property
    def counts(self) -> bool:
        """Whether its client may act on it."""
        return self.client.counts(self.what.who.session)


class Book:
    """The beliefs of one run."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._beliefs: list[Belief] = []
        self._past: list[Belief] = []

    def begin(self, belief: Belief) -> None:
        """Record a lock whose grant has reached the locker."""
        for past in map(self._followed, self._past):
            if past.what.conflicts(belief.what) and past.token >= belief.token:
                raise ViolationError(
                    f"{belief.name} has {belief.what} under the token {belief.token}, and before it"
                    f" {past.name} had {past.what} under {past.token}"
                )
        self.end(belief.name, belief.what)
        self._beliefs.append(belief)
        self._past.append(belief)
        self.look()

    def end(self, name: str, what: Range) -> None:
        """Record that a locker is about to release a range, in whichever session it is held."""
        self._beliefs = [
            belief._replace(what=part)
            for belief in self._beliefs
            for part in (
                without(belief.what, what.in_session(belief.what.who.session))
                if belief.name == name
                else [belief.what]
            )
        ]

    def forget(self, name: str) -> None:
        """Discard all beliefs of a locker."""
        self._beliefs = [belief for belief in self._beliefs if belief.name != name]

    def of(self, name: str) -> list[Range]:
        """The ranges that a locker assumes it holds."""
        return [belief.what for belief in self._beliefs if belief.name == name]

    def look(self) -> None:
        """Check that all beliefs that count are consistent."""
        beliefs = [belief for belief in map(self._followed, self._beliefs) if belief.counts]
        for at, one in enumerate(beliefs):
            if not self._ledger.covers(one.what):
                raise ViolationError(
                    f"{one.name} believes to have {one.what}, of which no metaserver knows"
                )
            for other in beliefs[:at]:
                if one.what.conflicts(other.what):
                    raise ViolationError(
                        f"{one.name} and {other.name} have {one.what} and {other.what} at once"
                    )

    def _followed(self, belief: Belief) -> Belief:
        return belief._replace(what=self._ledger.followed(belief.what))
