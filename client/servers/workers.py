"""Runs calls concurrently in a limited number of tasks."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TypeVar

import trio

from ...fs.errors import TideError

T = TypeVar("T")


async def together(call: Callable[[T], Awaitable[None]], values: Iterable[T], tasks: int) -> None:
    """Make a call for each value. The first TideError cancels the other calls, and is raised."""
    left = iter(values)
    failures: list[TideError] = []

    async def work() -> None:
        try:
            for value in left:
                await call(value)
        except TideError as error:
            failures.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(tasks):
            nursery.start_soon(work)
    if failures:
        raise failures[0]


async def each(call: Callable[[T], Awaitable[None]], values: Collection[T], at_once: int) -> None:
    """Like ``together``, with no more tasks than values."""
    await together(call, values, min(at_once, len(values)))
