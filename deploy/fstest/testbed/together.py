"""Runs asynchronous functions in parallel, and until a signal arrives."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager

import trio

from ....fs.errors import TideError
from ...exits import Failure
from ...interruption import SIGNALS


async def together(
    functions: Iterable[Callable[[], Awaitable[object]]], at_once: float = math.inf
) -> None:
    """Run the functions. The first Failure or TideError cancels the others, and is raised."""
    limiter = trio.CapacityLimiter(at_once)
    errors: list[Failure | TideError] = []

    async def run(function: Callable[[], Awaitable[object]]) -> None:
        try:
            async with limiter:
                await function()
        except (Failure, TideError) as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for function in functions:
            nursery.start_soon(run, function)
    if errors:
        raise errors[0]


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
