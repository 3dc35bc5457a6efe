"""Runs actions at given virtual times; the simulated network uses it to deliver packets.

A heap costs far less than one task per packet, and actions that are due at the same time run in the
order in which they were scheduled. With a clock of ``determinism.py`` they run between the steps of
tasks; with any other clock, in the task of ``run_forever``.
"""

import heapq
from collections.abc import Callable
from math import inf

import trio

from .determinism import virtual_clock


class Postman:
    """A scheduler of timed actions. ``at`` may be called from anywhere."""

    def __init__(self) -> None:
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._nap: trio.CancelScope | None = None
        self._failed = trio.Event()
        self._error: BaseException | None = None

    def at(self, time_s: float, action: Callable[[], None]) -> None:
        """Call ``action`` at that virtual time, or as soon as possible when it has passed."""
        self._count += 1
        heapq.heappush(self._due, (time_s, self._count, action))
        if self._nap is not None and time_s < self._nap.deadline:
            self._nap.deadline = time_s

    def after(self, delay_s: float, action: Callable[[], None]) -> None:
        """Call ``action`` that many virtual seconds from now."""
        self.at(trio.current_time() + delay_s, action)

    @property
    def due_s(self) -> float:
        """When the next action is due; infinity when there is none."""
        return self._due[0][0] if self._due else inf

    def act(self) -> None:
        """Run all due actions. ``run_forever`` raises the exception of a failed action."""
        now_s = trio.current_time()
        try:
            while self._due and self._due[0][0] <= now_s:
                heapq.heappop(self._due)[2]()
        except BaseException as error:
            self._error = error
            self._failed.set()

    async def run_forever(self) -> None:
        """Act until cancelled. An exception of an action ends the run: it is a bug."""
        clock = virtual_clock()
        if clock is not None:
            clock.agenda = self
            await self._failed.wait()
        while self._error is None:
            self.act()
            with trio.CancelScope(deadline=self.due_s) as self._nap:
                await self._failed.wait()
        raise self._error
