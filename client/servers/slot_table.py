"""Allocates slots, each of which carries one change from its first attempt until its reply.

If the caller of a change is cancelled, the change is *abandoned*: a background task completes it,
and only then is its slot reused.
"""

from typing import Any, Protocol

import trio

from ...fs.errors import Code, TideError
from ...fs.messages.base import Message, Request
from ...fs.rpc.connection import Mutation
from .leader_link import LinkKeeper
from .session import Session


class Observer(Protocol):
    """Follows the changes of a client, including those whose callers were cancelled."""

    def sending(self, mutation: Mutation, request: Request[Any]) -> None:
        """Called before each attempt to send a change."""
        ...

    def must_sync(self, request: Request[Any]) -> bool:
        """Whether ``sync`` must precede and follow this change."""
        ...

    async def sync(self, mutation: Mutation, reply: Message | None) -> None:
        """Put the identity of a change, and then its reply, on stable storage."""
        ...

    def ended(self, mutation: Mutation, outcome: Message | TideError | None) -> None:
        """Called before the slot is reused. ``outcome``: the final reply; None: there was none."""
        ...


class UnansweredError(TideError):
    """The error of a change that was sent, and may have been executed."""

    def __init__(self, cause: TideError, mutation: Mutation) -> None:
        super().__init__(cause.code, cause.detail, data=cause.data)
        self.mutation = mutation


class PendingChange:
    """A change that is not answered yet, with its slot."""

    def __init__(self, session: Session, mutation: Mutation) -> None:
        self.session = session
        self.mutation = mutation
        self.sent = False
        self.in_doubt = False
        self.answered = False
        self.outcome: Message | TideError | None = None


class SlotTable:
    """All slots of the current session (RFC 8881 section 2.10.6)."""

    def __init__(self, links: LinkKeeper) -> None:
        self.observer: Observer | None = None
        self._links = links
        self._waiters = trio.lowlevel.ParkingLot()
        self._waiting = 0
        self._abandoned: set[PendingChange] = set()
        self._one_settled = trio.Event()

    async def take(self, wanted: int | None) -> PendingChange:
        """Wait for a free slot in session ``wanted``, or in any if None. Raises SESSION_EXPIRED."""
        self._waiting += 1
        try:
            while True:
                session = (await self._links.wait()).session
                if wanted not in (None, session.id):
                    raise session_expired(wanted)
                mutation = session.take()
                if mutation is not None:
                    return PendingChange(session, mutation)
                await self._waiters.park()
        finally:
            self._waiting -= 1

    def take_now(self, session: Session) -> PendingChange | None:
        """Take a free slot without waiting. Returns None if there is none, or if other callers are
        waiting, which would otherwise starve."""
        mutation = None if self._waiting else session.take()
        return None if mutation is None else PendingChange(session, mutation)

    def sending(self, change: PendingChange, request: Request[Any]) -> None:
        """Record that a change is about to be sent."""
        change.sent = True
        if self.observer is not None:
            self.observer.sending(change.mutation, request)

    def syncing(self, request: Request[Any]) -> Observer | None:
        """The observer, if it must sync for this change."""
        return self.observer if self.observer and self.observer.must_sync(request) else None

    def release(self, change: PendingChange) -> None:
        """Free the slot of a change that was answered or never sent."""
        change.answered = True
        if self.observer is not None:
            self.observer.ended(change.mutation, change.outcome)
        change.session.release(change.mutation)
        if self._waiting:
            self._waiters.unpark()
        if change in self._abandoned:
            self._abandoned.remove(change)
            self._one_settled.set()
            self._one_settled = trio.Event()

    def abandon(self, change: PendingChange) -> None:
        """Record that the caller was cancelled, possibly before the reply."""
        if not change.answered:
            self._abandoned.add(change)

    def session_changed(self) -> None:
        """Wake all waiting callers, since there may be a new session."""
        self._waiters.unpark_all()

    async def settled(self) -> None:
        """Wait for the replies to all changes that are already abandoned."""
        before = set(self._abandoned)
        while before & self._abandoned:
            await self._one_settled.wait()


def session_expired(session: int | None) -> TideError:
    """The error for a session that has ended."""
    return TideError(Code.SESSION_EXPIRED, f"session {session}")
