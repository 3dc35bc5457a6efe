"""Wakes the Raft loop whenever the core's deadline is reached."""

from collections.abc import Callable

import trio

from ...fs.ports.clock import Clock, elapsed_ns
from ..raft.contract import Core
from .conditions import Conditions

TICK_MIN_S = 1e-6


class CoreTimer:
    """A task that runs beside the loop. The loop calls ``arm`` after each iteration."""

    def __init__(
        self, core: Core, clock: Clock, conditions: Conditions, wake: Callable[[], None]
    ) -> None:
        self._core = core
        self._clock = clock
        self._conditions = conditions
        self._wake = wake
        self._armed_ns: int | None = None
        self._sleep = trio.CancelScope()

    async def run(self) -> None:
        """Sleep until each deadline and wake the loop, until cancelled."""
        while True:
            deadline_ns = self._armed_ns = self._core.deadline_ns
            if deadline_ns is not None and deadline_ns <= elapsed_ns(self._clock):
                self._wake()
                await self._wait_for_change(deadline_ns)
                continue
            with trio.CancelScope() as self._sleep:
                if deadline_ns is None:
                    await trio.sleep_forever()
                left_ns = deadline_ns - elapsed_ns(self._clock)
                await trio.sleep(max(TICK_MIN_S, left_ns / 1e9))

    def arm(self) -> None:
        """Interrupt the sleep if the deadline has become earlier. A later deadline, which every
        message causes, is picked up when the sleep ends."""
        deadline_ns = self._core.deadline_ns
        if deadline_ns is not None and (self._armed_ns is None or deadline_ns < self._armed_ns):
            self._armed_ns = deadline_ns
            self._sleep.cancel()

    async def _wait_for_change(self, deadline_ns: int) -> None:
        """Wait for a new deadline. It may already be due when the iteration ends, and then needs
        another iteration."""
        await self._conditions.until(lambda: self._core.deadline_ns != deadline_ns)
