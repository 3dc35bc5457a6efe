"""Jobs that run to their end, even if the task that asked for them is cancelled.

The steps of a durable change belong together. A request that is given up (its connection breaks, or
the server stops listening) must not stop them halfway. Only the end of the store does, which has
the effect of a kill.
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
        self._error: TideError = TideError(Code.UNAVAILABLE, "the chunkserver is ending")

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
        """Fail all jobs, also later ones, without waiting for those that hang."""
        self._failure = error
        for job in self._waited_for:
            job.abort(error)

    @property
    def is_aborted(self) -> bool:
        return self._failure is not None

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """The result of ``work``, or its TideError."""
        assert self.nursery is not None, "the store is running"
        if self._failure is not None:
            raise self._failure
        job = _Job(work)
        try:
            self.nursery.start_soon(job.run)
        except RuntimeError:  # the nursery has closed, and ``abort`` is about to be called
            raise TideError(Code.UNAVAILABLE, "the store has ended") from None
        self._waited_for[job] = None
        try:
            return await job.wait()
        finally:
            del self._waited_for[job]
