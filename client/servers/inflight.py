"""The metaserver requests in flight, and the slots of those that are changes.

Most requests succeed at the first attempt, so they are sent without a task: immediately, on the
current link, and completed by the code that reads the reply. A request that has to wait or be
resent continues as a task, under the same rules as any other request (`metaserver.py`).

A slot carries one change from its first attempt until its reply. If the caller is cancelled, the
change is *abandoned*: a background task completes it, and only then is its slot reused.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.messages.base import Message, Request
from ...fs.rpc.connection import Mutation
from ..leases.table import Generations
from .counters import Counters
from .future import Future
from .leader_link import Link, LinkKeeper
from .session import IN_DOUBT, REPEATED, OpenInodes, Session, is_change, opened_inode, opens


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
        if change.answered:
            return
        change.answered = True
        if self._links.silent:
            self._links.slot_freed()
        if self.observer is not None:
            self.observer.ended(change.mutation, change.outcome)
        change.session.release(change.mutation)
        if self._waiting:
            self._waiters.unpark()
        if change in self._abandoned:
            self._abandoned.remove(change)
            self._one_settled.set()
            self._one_settled = trio.Event()

    async def move(
        self,
        change: PendingChange,
        wanted: int | None,
        pause: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Give a new slot to a change that was not executed. It has none during ``pause``. See
        ``take``."""
        is_abandoned = change in self._abandoned
        change.sent = change.in_doubt = False
        self.release(change)
        if is_abandoned:
            raise session_expired(change.session.id)
        if pause is not None:
            await pause()
        fresh = await self.take(wanted)
        change.session = fresh.session
        change.mutation = fresh.mutation
        change.answered = False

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


Select = Callable[[Any, memoryview], Any]
"""Extracts the result from a reply and its payload."""


class Failure(NamedTuple):
    """How the first attempt of a request failed."""

    link: Link
    error: TideError


class Repeater(Protocol):
    """Repeats requests that failed at the first attempt."""

    async def repeat(
        self,
        request: Request[Any],
        payload: Sequence[Buffer],
        change: PendingChange | None,
        failure: Failure,
    ) -> tuple[Any, memoryview]:
        """Retry until there is a final reply, and free the slot of the change."""
        ...


class References(Protocol):
    """Corrects the leader's record of the open files."""

    async def keep_open(self, since: int, inode: int) -> None:
        """See ``OpenInodes.crossed``."""
        ...

    def release_unused(self, inode: int) -> None:
        """Release an inode that was opened for a cancelled caller."""
        ...


class _Flight:
    """One request in flight. ``change``: its slot. ``since``: see ``OpenInodes.begin_opening``."""

    __slots__ = (
        "cancelled",
        "change",
        "epoch",
        "link",
        "payload",
        "request",
        "result",
        "scope",
        "select",
        "since",
    )

    def __init__(
        self,
        request: Request[Any],
        payload: Sequence[Buffer],
        link: Link,
        change: PendingChange | None,
        since: int | None,
        select: Select,
        result: Future[Any],
        epoch: int,
    ) -> None:
        self.request = request
        self.payload = payload
        self.link = link
        self.change = change
        self.since = since
        self.select = select
        self.result = result
        self.epoch = epoch
        """``Generations.epoch`` when the request was sent."""
        self.cancelled = False
        self.scope: trio.CancelScope | None = None
        """The cancel scope of the task that continues the request."""


class InflightRequests:
    """The task-less requests of one client. Tasks that continue them run in ``nursery``; nothing is
    sent while that is unset."""

    def __init__(
        self,
        links: LinkKeeper,
        opens: OpenInodes,
        slots: SlotTable,
        repeater: Repeater,
        references: References,
        counters: Counters,
        generations: Generations,
    ) -> None:
        self.nursery: trio.Nursery | None = None
        self._links = links
        self._opens = opens
        self._slots = slots
        self._repeater = repeater
        self._references = references
        self._counters = counters
        self._generations = generations

    def send(
        self, request: Request[Any], select: Select, payload: Sequence[Buffer] = ()
    ) -> Future[Any] | None:
        """Send a request immediately. Returns None if it would first have to wait."""
        link = self._links.now
        if link is None or self.nursery is None:
            return None
        change = None
        if is_change(request):
            change = self._slots.take_now(link.session)
            if change is None:
                return None
            self._slots.sending(change, request)
        since = self._opens.begin_opening() if opens(request) else None
        result: Future[Any] = Future(lambda: self._cancelled(flight))
        flight = _Flight(
            request, payload, link, change, since, select, result, self._generations.epoch
        )
        self._counters.count_request(request)
        link.peer.post(
            request,
            payload=payload,
            mutation=None if change is None else change.mutation,
            done=lambda outcome, content: self._completed(flight, outcome, content),
        )
        return result

    def _completed(
        self, flight: _Flight, outcome: Message | TideError, payload: memoryview
    ) -> None:
        """Handle a reply. Called by the code that reads the connection."""
        since = flight.since
        if isinstance(outcome, TideError):
            if outcome.code in REPEATED:
                self._continue(flight, self._repeat(flight, outcome))
                return
            result: Any = outcome
        else:
            if since is not None:
                inode = opened_inode(flight.request, outcome)
                if flight.cancelled:
                    self._references.release_unused(inode)
                elif self._opens.crossed(since, inode):
                    self._continue(flight, self._reopen(flight, since, inode, outcome, payload))
                    return
            result = flight.select(outcome, payload)
        if since is not None:
            self._opens.end_opening()
        if flight.change is not None:
            flight.change.outcome = outcome
            self._slots.release(flight.change)
        flight.result.resolve(result)

    # --- as a task

    def _continue(self, flight: _Flight, pending: Awaitable[Any]) -> None:
        flight.scope = trio.CancelScope()
        if flight.cancelled and flight.change is None:
            flight.scope.cancel()
        assert self.nursery is not None, "links end before it"
        self.nursery.start_soon(self._wait, flight, pending)

    async def _wait(self, flight: _Flight, pending: Awaitable[Any]) -> None:
        outcome: Any = TideError(Code.DEVICE_ERROR, "the file system is being unmounted")
        assert flight.scope is not None
        try:
            with flight.scope:
                outcome = await pending
        except Exception as error:  # even a bug goes to the caller: it must not end the client
            outcome = error
        finally:
            if flight.since is not None:
                self._opens.end_opening()
            flight.result.resolve(outcome)

    async def _repeat(self, flight: _Flight, error: TideError) -> Any:
        request = flight.request
        change = flight.change
        if change is not None:
            # The change of a cancelled caller is never sent in a later session.
            change.in_doubt = error.code in IN_DOUBT or flight.cancelled
        reply, payload = await self._repeater.repeat(
            request, flight.payload, change, Failure(flight.link, error)
        )
        if flight.since is not None:
            await self._keep_open(flight, flight.since, opened_inode(request, reply))
        return self._result_in_task(flight, reply, payload)

    async def _reopen(
        self, flight: _Flight, since: int, inode: int, reply: Message, payload: memoryview
    ) -> Any:
        if flight.change is not None:
            flight.change.outcome = reply
            self._slots.release(flight.change)
        await self._keep_open(flight, since, inode)
        return self._result_in_task(flight, reply, payload)

    def _result_in_task(self, flight: _Flight, reply: Message, payload: memoryview) -> Any:
        """The result of a reply that a task handles, without any lease that may have been
        recalled meanwhile."""
        return flight.select(self._generations.checked(reply, flight.epoch), payload)

    async def _keep_open(self, flight: _Flight, since: int, inode: int) -> None:
        try:
            await self._references.keep_open(since, inode)
        finally:
            if flight.cancelled:
                self._references.release_unused(inode)

    def _cancelled(self, flight: _Flight) -> None:
        """Handle the caller's cancellation. A change that was already sent still completes."""
        flight.cancelled = True
        if flight.change is not None:
            self._slots.abandon(flight.change)
        if flight.scope is not None:
            flight.scope.cancel()
