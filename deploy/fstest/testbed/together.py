"""Runs asynchronous functions in parallel, without exception groups for expected errors."""

import math
from collections.abc import Awaitable, Callable, Iterable

import trio

from ....fs.errors import TideError
from ...exits import Failure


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
