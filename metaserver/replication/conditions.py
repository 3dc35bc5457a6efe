"""Lets tasks wait for conditions that only the Raft loop can make true."""

from collections.abc import Callable

import trio

Condition = Callable[[], bool]


class Conditions:
    """Conditions that the loop evaluates after each iteration, which is cheaper than waking the
    waiting tasks to do so."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Condition, trio.Event]] = []

    async def until(self, condition: Condition) -> None:
        """Return when the condition holds."""
        while not condition():
            waiter = condition, trio.Event()
            self._waiting.append(waiter)
            try:
                await waiter[1].wait()
            finally:
                self._waiting.remove(waiter)

    def check(self) -> None:
        """Wake the tasks whose condition holds."""
        for condition, happened in self._waiting:
            if condition():
                happened.set()
