"""Slots: each carries one change at a time, from when it is first sent until it is answered.

If the caller of a change gives up, the change is *abandoned*: a background task completes it, and
its slot is not used before that.
"""

import trio

from ...fs.errors import Code, TideError
from ...fs.rpc.connection import Mutation
from .leader_link import LinkKeeper
from .session import Session


class PendingChange:
    """A change that is not answered yet, with its slot."""

    def __init__(self, session: Session, mutation: Mutation) -> None:
        self.session = session
        self.mutation = mutation
        self.sent = False
        self.maybe_done = False
        self.answered = False


class SlotTable:
    """All slots of the present session (RFC 8881 section 2.10.6)."""

    def __init__(self, links: LinkKeeper) -> None:
        self._links = links
        self._waiters = trio.lowlevel.ParkingLot()
        self._waiting = 0
        self._abandoned: set[PendingChange] = set()
        self._one_settled = trio.Event()

    async def take(self, wanted: int | None) -> PendingChange:
        """The next free slot; in session ``wanted`` or, None, in any. SESSION_EXPIRED."""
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
        """A free slot. None when there is none, or when others wait for one: they would starve."""
        mutation = None if self._waiting else session.take()
        return None if mutation is None else PendingChange(session, mutation)

    def give_back(self, change: PendingChange) -> None:
        """The change was answered, or never sent."""
        change.answered = True
        change.session.give_back(change.mutation)
        if self._waiting:
            self._waiters.unpark()
        if change in self._abandoned:
            self._abandoned.remove(change)
            self._one_settled.set()
            self._one_settled = trio.Event()

    def abandon(self, change: PendingChange) -> None:
        """The caller has given up, perhaps before the answer."""
        if not change.answered:
            self._abandoned.add(change)

    def session_changed(self) -> None:
        """There may be a new session."""
        self._waiters.unpark_all()

    async def settled(self) -> None:
        """Return when all changes that were abandoned before this are answered."""
        before = set(self._abandoned)
        while before & self._abandoned:
            await self._one_settled.wait()


def session_expired(session: int | None) -> TideError:
    """A session has ended."""
    return TideError(Code.SESSION_EXPIRED, f"session {session}")
