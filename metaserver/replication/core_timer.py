"""Wakes the Raft loop whenever the core's deadline is reached."""

from collections.abc import Callable

import trio

from ...fs.ports.clock import Clock, elapsed_ns

TICK_MIN_S = 1e-6


class CoreTimer:
    """A task that runs beside the loop. The loop calls ``arm`` after each iteration."""

    def __init__(self, clock: Clock, wake: Callable[[], None]) -> None:
        self._clock = clock
        self._wake = wake
        self._armed_ns: int | None = None
        self._sleep = trio.CancelScope()

    async def run(self) -> None:
        """Sleep until each deadline and wake the loop, until cancelled."""
        while True:
            with self._sleep:
                await trio.sleep_forever()
            self._armed_ns, self._sleep = None, trio.CancelScope()
            self._wake()

    def arm(self, deadline_ns: int | None) -> None:
        """Shorten the sleep if the deadline has become earlier. A later deadline, which every
        message causes, is picked up when the sleep ends."""
        if deadline_ns is not None and (self._armed_ns is None or deadline_ns < self._armed_ns):
            self._armed_ns = deadline_ns
            left_ns = deadline_ns - elapsed_ns(self._clock)
            self._sleep.deadline = trio.current_time() + max(TICK_MIN_S, left_ns / 1e9)
