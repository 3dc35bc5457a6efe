"""Reports the progress and the estimated remaining time of a long check."""

from collections.abc import Callable

import trio

from ..offline.connection_format import duration
from ..progress import ProgressLines

PROGRESS_EVERY_S = 5.0


class PhaseProgress:
    """The progress of one phase of a check. Short phases print nothing."""

    def __init__(self, what: str, show: Callable[[int], str], echo: Callable[[str], None]) -> None:
        """``show`` formats an amount of work."""
        self._what = what
        self._show = show
        self._lines = ProgressLines(PROGRESS_EVERY_S, echo, trio.current_time)
        self._began = trio.current_time()

    def at(self, done: int, total: int) -> None:
        """Record that ``done`` of ``total`` is complete. The total may grow during the phase."""
        message = f"{self._what}: {self._show(done)} of {self._show(max(done, total))}"
        if 0 < done < total:
            left_s = (trio.current_time() - self._began) * (total - done) / done
            message += f", about {duration(int(left_s * 1000))} left"
        self._lines.show(message)
