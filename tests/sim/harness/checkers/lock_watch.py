"""Monitors the metaservers as they apply log entries about locks and sessions.

``lock_ledger.py`` has the rules for locks. In addition, a session must not expire while its lease
is valid by its client's clock: lock holders rely on that.

Refused requests are not in the log. A caller can register a request beforehand, and learns
afterwards whether there was ever a reason to refuse it.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.fs.messages.base import Request
from tidefs.fs.messages.locks import LockAnswer, SetLock, Unlock, Withdraw
from tidefs.metaserver.state.effects import Effect, LocksGranted, LocksRevoked, SilenceEnded
from tidefs.metaserver.state.entries import (
    EndProtection,
    EndSession,
    GrantOutOfOrder,
    InheritSession,
    Reap,
    RevokeLocks,
    SilenceSession,
)

from ..trace import Trace
from .conditions import ViolationError
from .lock_ledger import Ledger, Owner, Range


class Lease(Protocol):
    """A client's knowledge of its session."""

    @property
    def session(self) -> int: ...

    @property
    def lease_until_ns(self) -> int: ...


class Asked:
    """A lock request in progress. ``blocked``, ``in_circle``: at some time during the request,
    another owner held a conflicting lock, or waiting would have caused a deadlock."""

    def __init__(self, wanted: Range) -> None:
        self.wanted = wanted
        self.blocked = False
        self.in_circle = False

    def look(self, ledger: Ledger) -> None:
        """Update the flags from the current state of the ledger."""
        self.blocked = self.blocked or bool(ledger.in_the_way(self.wanted))
        self.in_circle = self.in_circle or ledger.closes_circle(self.wanted)


class LockWatch:
    """The lock monitor of one run."""

    def __init__(self, trace: Trace) -> None:
        self.ledger = Ledger()
        self._trace = trace
        self._asked: dict[Asked, None] = {}
        self._leases: dict[str, tuple[Lease, Callable[[], int]]] = {}
        self._ended: set[int] = set()

    # --- clients -------------------------------------------------------------------------------

    @contextmanager
    def connected(self, host: str, lease: Lease, now_ns: Callable[[], int]) -> Iterator[None]:
        """Within this context, a client with this session and clock runs on ``host``."""
        own = self._leases[host] = lease, now_ns
        try:
            yield
        finally:
            if self._leases.get(host) is own:  # otherwise the next client has already started
                del self._leases[host]

    def has_renewed(self, host: str, within_s: float) -> bool:
        """Whether a client runs on the host, with a session whose lease began so recently."""
        if host not in self._leases:
            return False
        lease, now_ns = self._leases[host]
        left_s = (lease.lease_until_ns - now_ns()) / 1e9
        return bool(lease.session) and left_s > max(0, SESSION_LEASE_MS / 1000 - within_s)

    def has_ended(self, session: int) -> bool:
        """Whether the metaservers have ended the session, or made it silent."""
        return session in self._ended

    @contextmanager
    def asking(self, wanted: Range) -> Iterator[Asked]:
        """Within this context, a request for ``wanted`` is in progress."""
        asked = Asked(wanted)
        self._asked[asked] = None
        asked.look(self.ledger)
        try:
            yield asked
        finally:
            del self._asked[asked]

    # --- metaservers ---------------------------------------------------------------------------

    def carried_out(
        self,
        index: int,
        session: int,
        request: Request[Any],
        reply: object,
        effects: Sequence[Effect],
    ) -> bool:
        """Record the first application of the entry at ``index``; return whether it concerned
        locks."""
        wrong = [*self._follow_silence(session, request, effects)]
        told = self._tell(index, session, request, reply)
        if told is None:
            return False
        wrong += told
        served = sorted(
            (ticket, effect.session, token)
            for effect in effects
            if isinstance(effect, LocksGranted)
            for ticket, token in effect.grants
        )
        for ticket, whose, token in served:
            wrong += self.ledger.served(index, whose, ticket, token)
        wrong += self.ledger.findings()
        for asked in self._asked:
            asked.look(self.ledger)
        self._complain(wrong)
        return True

    def compare(self, held: Iterable[Range]) -> None:
        """Compare the ledger with ``held``, the locks in the state after the last applied entry."""
        shown, expected = _joined(held), _joined(self.ledger.held)
        if shown != expected:
            more, fewer = shown - expected, expected - shown
            self._complain([f"the state has also {more} and lacks {fewer}"])

    # --- internals -----------------------------------------------------------------------------

    def _follow_silence(
        self, session: int, request: Request[Any], effects: Sequence[Effect]
    ) -> Iterator[str]:
        wanted: list[Range] | None = []
        match request:
            case SilenceSession():
                self.ledger.silenced(request.session, is_protected=request.protects)
                wanted = [*self.ledger.waiting.values()]
            case EndProtection():
                self.ledger.unprotected(request.session)
                wanted = [*self.ledger.waiting.values()]
            case SetLock():
                wanted = [_range(session, request)]
            case RevokeLocks():
                wanted = None
        for effect in effects:
            if isinstance(effect, LocksRevoked):
                yield from self.ledger.revoked(effect.session, effect.inode, wanted)
            elif isinstance(effect, SilenceEnded) and effect.heir:
                self.ledger.reclaimed(effect.session, effect.heir)

    def _tell(
        self, index: int, session: int, request: Request[Any], reply: object
    ) -> Iterable[str] | None:
        match request:
            case SetLock():
                return self._set(index, _range(session, request), request, reply)
            case Unlock() if not isinstance(reply, Exception):
                self.ledger.unlocked(_range(session, request))
            case Withdraw() if isinstance(reply, LockAnswer):
                waits = self.ledger.waiting.get(request.ticket)
                if not reply.token and waits is not None and waits.who.session == session:
                    self.ledger.withdrawn(request.ticket)
            case EndSession():
                self.ledger.ended(request.session)
                return self._end(request.session, expired=request.expired)
            case SilenceSession():
                return self._end(request.session, expired=True)
            case InheritSession() | RevokeLocks() | EndProtection():
                pass
            case GrantOutOfOrder():
                self.ledger.overdue.update(ticket for ticket, _ in request.waits)
            case Reap():
                for inode in request.inodes:
                    self.ledger.gone(inode)
            case _:
                return None
        return ()

    def _set(self, index: int, wanted: Range, request: SetLock, reply: object) -> Iterator[str]:
        had_it = isinstance(reply, LockAnswer) and reply.token not in (0, index)
        if request.kind is request.kind.WHOLE and not had_it:
            self.ledger.unlocked(wanted)  # flock(2) releases the existing lock first
        if not isinstance(reply, LockAnswer):
            return
        if not reply.token:
            yield from self.ledger.queued(index, wanted, reply.ticket)
        elif request.wait:
            yield from self.ledger.granted_at_once(index, wanted, reply.token)
        else:
            yield from self.ledger.granted(index, wanted, reply.token)

    def _end(self, session: int, *, expired: bool) -> Iterator[str]:
        self._ended.add(session)
        for host, (lease, now_ns) in self._leases.items():
            left_ns = lease.lease_until_ns - now_ns()
            if expired and lease.session == session and left_ns > 0:
                yield (
                    f"session {session} is ended for its silence, {left_ns / 1e9:.3f} s"
                    f" before {host} has to doubt it"
                )

    def _complain(self, wrong: Sequence[str]) -> None:
        if wrong:
            self._trace.note("locks", wrong[0])
            raise ViolationError(f"the lock table: {'; '.join(wrong[:3])}")


def _range(session: int, request: SetLock | Unlock) -> Range:
    exclusive = isinstance(request, SetLock) and request.exclusive
    who = Owner(request.kind, session, request.owner)
    return Range(who, request.inode, exclusive, request.start, request.end)


def _joined(ranges: Iterable[Range]) -> set[Range]:
    """Merge adjacent ranges of the same owner and mode."""
    found: list[Range] = []
    for one in sorted(ranges, key=lambda each: (each.who, each.inode, each.start)):
        last = found[-1] if found else None
        if last is not None and last == one._replace(start=last.start, end=one.start):
            found[-1] = last._replace(end=one.end)
        else:
            found.append(one)
    return set(found)
