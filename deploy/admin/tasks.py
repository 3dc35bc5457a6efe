"""Runs concurrent tasks, and raises their errors outside an exception group."""

import operator
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

import trio

from ...fs.concurrent_calls import each
from ..terminal.exits import Exit, Failure
from ..terminal.interruption import SIGNALS

JOBS_AT_ONCE = 16
"""Concurrent requests share round trips, and writes to the operation log."""


@asynccontextmanager
async def background() -> AsyncIterator[trio.Nursery]:
    """A nursery whose tasks are cancelled at the end of the block. A single error is raised as it
    is, not in a group."""
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
            nursery.cancel_scope.cancel()
        return
    except BaseExceptionGroup as group:
        # A cancellation that is dropped here is raised again at the next checkpoint.
        errors = [error for error in group.exceptions if not isinstance(error, trio.Cancelled)]
        if len(errors) > 1:
            raise
        error = (errors or group.exceptions)[0]
    raise error  # outside the handler, so that the error retains its context


@asynccontextmanager
async def interruptible() -> AsyncIterator[trio.Nursery]:
    """Like ``background``, for a command: a signal cancels the block, and raises a Failure."""
    heeded = [number for number in SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
    with trio.open_signal_receiver(signal.SIGTERM, *heeded) as signals:

        async def interrupt() -> None:
            await anext(signals)
            raise Failure(Exit.INTERRUPTED, "interrupted: repeat the command")

        async with background() as nursery:
            nursery.start_soon(interrupt)
            yield nursery


async def run_all(jobs: Sequence[Callable[[], Awaitable[object]]]) -> None:
    """Run requests concurrently. The first error is raised when the running ones have ended."""
    await each(operator.call, jobs, JOBS_AT_ONCE, expected=Exception, cancels=False)
