"""Reports the progress and the estimated remaining time of a long check."""

from collections.abc import Callable

import trio

from ..admin.offline.connection_format import duration

PROGRESS_EVERY_S = 5.0


class Progress:
    """The progress of one phase of a check. Short phases print nothing."""

    def __init__(self, what: str, show: Callable[[int], str], echo: Callable[[str], None]) -> None:
        """``show`` formats an amount of work."""
        self._what = what
        self._show = show
        self._echo = echo
        self._began = self._reported_s = trio.current_time()

    def at(self, done: int, total: int) -> None:
        """Record that ``done`` of ``total`` is complete. The total may grow during the phase."""
        now = trio.current_time()
        if now - self._reported_s < PROGRESS_EVERY_S:
            return
        self._reported_s = now
        message = f"{self._what}: {self._show(done)} of {self._show(max(done, total))}"
        if 0 < done < total:
            left_s = (now - self._began) * (total - done) / done
            message += f", about {duration(int(left_s * 1000))} left"
        self._echo(message)
