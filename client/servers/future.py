"""Futures that are resolved in the same pass over a connection that reads the reply.

To wake a task for a reply costs more than to understand most replies: the task must have been
started, is woken a turn of the scheduler later, and ends. So a request that needs no other behind
it returns a ``Future``: a list of steps for the reply, which run where the reply is read. It can be
awaited as well. And replies are understood in the order in which the server sent them.
"""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, TypeVar, cast, overload

import trio

from ...fs.errors import TideError
from .maybe_awaitable import MaybeAwaitable

T = TypeVar("T")
U = TypeVar("U")

Failed = Callable[[TideError], object]
"""Called with an error, which is then passed on; unless it raises another one, or returns a result
in its place."""
Listener = Callable[[Any], None]
"""Called with the result, an exception, or an awaitable if the result takes longer."""


def _nothing() -> None:
    """It is resolved, or its cancellation concerns nobody."""


class Future(Generic[T]):
    """A result that is not there yet. It has one listener: a callback, or the task that awaits
    it."""

    __slots__ = ("_at_end", "_cancelled", "_listener", "_outcome", "_resolved", "_steps")

    def __init__(self, cancelled: Callable[[], None] = _nothing) -> None:
        """``cancelled`` is called when nobody waits for the result any more."""
        self._cancelled = cancelled
        self._steps: list[tuple[Callable[[Any], Any], Failed | None]] = []
        self._listener: Listener | None = None
        self._outcome: Any = None
        self._resolved = False
        self._at_end: Callable[[], None] = _nothing

    def resolve(self, outcome: T | Exception) -> None:
        """Run the steps on a result or an exception, and call the listener."""
        result: Any = outcome
        for change, failed in self._steps:
            result = _step(result, change, failed)
        self._outcome = result
        self._resolved = True
        listener = self._listener
        self._end()
        if listener is not None:
            listener(result)

    def _end(self) -> None:
        """Drop all references that may lead back to this: cycles would need the garbage
        collector."""
        self._listener = None
        self._cancelled = _nothing
        self._steps.clear()
        if self._at_end is not _nothing:
            self._at_end()
            self._at_end = _nothing

    def add_step(
        self, change: Callable[[T], MaybeAwaitable[U]], failed: Failed | None
    ) -> "Future[U]":
        """Change the result, or handle an error, when it comes."""
        if self._resolved:
            self._outcome = _step(self._outcome, change, failed)
        else:
            self._steps.append((change, failed))
        return self  # type: ignore[return-value]  # to cast is a call

    def add_finally(self, call: Callable[[], None]) -> None:
        """Call this after the steps, or when it is cancelled; in the order in which they are
        added."""
        if self._resolved:
            call()
        elif self._at_end is _nothing:
            self._at_end = call
        else:
            before = self._at_end

            def both() -> None:
                before()
                call()

            self._at_end = both

    def on_resolved(self, listener: Listener) -> None:
        """Call this with the outcome; at once, if it is resolved."""
        if self._resolved:
            listener(self._outcome)
        else:
            self._listener = listener

    def cancel(self) -> None:
        """Nobody waits for it any more: the listener is not called."""
        cancelled = self._cancelled
        self._end()
        cancelled()

    def __await__(self) -> Generator[Any, Any, T]:
        if not self._resolved:
            task = trio.lowlevel.current_task()
            self._listener = lambda _: trio.lowlevel.reschedule(task)
            yield from _parked(self._aborted).__await__()
        outcome = self._outcome
        if isinstance(outcome, Exception):
            self._outcome = None  # its traceback refers to this: another cycle
            try:
                raise outcome
            finally:
                del outcome
        if hasattr(outcome, "__await__"):
            outcome = yield from outcome.__await__()
        return cast(T, outcome)

    def _aborted(self, _: object) -> trio.lowlevel.Abort:
        self.cancel()
        return trio.lowlevel.Abort.SUCCEEDED


def resolved(answer: Callable[[], MaybeAwaitable[T]]) -> Future[T]:
    """A future that is resolved already, with the result of ``answer`` or the error it raises."""
    future: Future[T] = Future()
    try:
        outcome: Any = answer()
    except TideError as error:
        outcome = error
    future.resolve(outcome)
    return future


async def _parked(abort: Callable[[Any], trio.lowlevel.Abort]) -> None:
    await trio.lowlevel.wait_task_rescheduled(abort)


def _step(outcome: Any, change: Callable[[Any], Any], failed: Failed | None) -> Any:
    try:
        if not isinstance(outcome, Exception):
            is_there = not hasattr(outcome, "__await__")
            return change(outcome) if is_there else then(outcome, change, failed)
        if failed is not None and isinstance(outcome, TideError):
            instead = failed(outcome)
            return outcome if instead is None else instead
    except Exception as error:
        return error
    return outcome


@overload
def then(
    coming: Awaitable[T], change: Callable[[T], MaybeAwaitable[U]], failed: Failed | None = None
) -> Awaitable[U]: ...
@overload
def then(
    coming: MaybeAwaitable[T],
    change: Callable[[T], MaybeAwaitable[U]],
    failed: Failed | None = None,
) -> MaybeAwaitable[U]: ...
def then(
    coming: MaybeAwaitable[T],
    change: Callable[[T], MaybeAwaitable[U]],
    failed: Failed | None = None,
) -> MaybeAwaitable[U]:
    """``change`` of the result, as soon as it is there; a TideError goes through ``failed``."""
    if type(coming) is Future:
        return coming.add_step(change, failed)
    if hasattr(coming, "__await__"):
        return _later(cast("Awaitable[T]", coming), change, failed)
    return change(coming)


async def _later(
    coming: Awaitable[T], change: Callable[[T], MaybeAwaitable[U]], failed: Failed | None
) -> U:
    try:
        answer = await coming
    except TideError as error:
        instead = None if failed is None else failed(error)
        if instead is None:
            raise
        return cast(U, await settled(instead))
    return await settled(change(answer))


def finally_(coming: Awaitable[T], call: Callable[[], None]) -> Awaitable[T]:
    """``call`` when the result is there, or when nobody waits for it any more."""
    if isinstance(coming, Future):
        coming.add_finally(call)
        return coming
    return _finally(coming, call)


async def _finally(coming: Awaitable[T], call: Callable[[], None]) -> T:
    try:
        return await coming
    finally:
        call()


async def settled(answer: MaybeAwaitable[T]) -> T:
    """The result, awaited if need be."""
    if hasattr(answer, "__await__"):
        return await cast("Awaitable[T]", answer)
    return answer
