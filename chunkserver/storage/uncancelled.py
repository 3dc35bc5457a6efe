"""Jobs that run to completion even if the requesting task is cancelled.

An abandoned request (its connection breaks, or the server stops listening) must not interrupt the
steps of a durable change. Only stopping the store interrupts them, with the effect of a kill.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar

import trio

from ...fs.errors import Code, TideError

T = TypeVar("T")


class _Job(Generic[T]):
    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self._work = work
        self._ended = trio.Event()
        self._outcome: list[T] = []
        self._error: TideError = TideError(Code.UNAVAILABLE, "the chunkserver is shutting down")

    async def run(self) -> None:
        try:
            self._outcome.append(await self._work())
        except TideError as error:
            self._error = error
        finally:
            self._ended.set()

    def abort(self, error: TideError) -> None:
        self._error = error
        self._ended.set()

    async def wait(self) -> T:
        await self._ended.wait()
        if not self._outcome:
            raise self._error
        return self._outcome[0]


class Jobs:
    """Runs jobs in the nursery of the store."""

    def __init__(self) -> None:
        self.nursery: trio.Nursery | None = None
        self._waited_for: dict[_Job[Any], None] = {}
        self._failure: TideError | None = None

    def abort(self, error: TideError) -> None:
        """Fail all current and future jobs, without waiting for jobs that hang."""
        self._failure = error
        for job in self._waited_for:
            job.abort(error)

    @property
    def is_aborted(self) -> bool:
        return self._failure is not None

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run ``work`` to completion, and return its result or raise its TideError."""
        assert self.nursery is not None, "the store is running"
        if self._failure is not None:
            raise self._failure
        job = _Job(work)
        try:
            self.nursery.start_soon(job.run)
        except RuntimeError:  # the nursery has closed, and ``abort`` is about to be called
            raise TideError(Code.UNAVAILABLE, "the store has stopped") from None
        self._waited_for[job] = None
        try:
            return await job.wait()
        finally:
            del self._waited_for[job]
