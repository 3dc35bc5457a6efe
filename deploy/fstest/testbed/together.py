"""Runs asynchronous functions in parallel, and until a signal arrives."""

import operator
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager

import trio

from ....fs.concurrent_calls import each
from ....fs.errors import TideError
from ...terminal.exits import Failure
from ...terminal.interruption import SIGNALS


async def together(
    functions: Iterable[Callable[[], Awaitable[object]]], at_once: int | None = None
) -> None:
    """Run the functions. The first Failure or TideError cancels the others, and is raised."""
    await trio.lowlevel.checkpoint_if_cancelled()  # an interrupted run starts no process
    await each(operator.call, list(functions), at_once, expected=(Failure, TideError))


@asynccontextmanager
async def until_signal(on_signal: Callable[[], None]) -> AsyncIterator[None]:
    """A signal cancels the block. Further signals do not disturb its clean-up."""
    block = trio.CancelScope()

    async def listen() -> None:
        async for _ in signals:
            on_signal()
            block.cancel()

    with trio.open_signal_receiver(*SIGNALS) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)
            with block:
                yield
            nursery.cancel_scope.cancel()
