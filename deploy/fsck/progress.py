"""Says how far a long check is, and how long it may still take."""

from collections.abc import Callable

import trio

from ..admin.connection_words import duration

SAY_EVERY_S = 5.0


class Progress:
    """That of one part of the check. Short ones say nothing."""

    def __init__(self, what: str, show: Callable[[int], str], say: Callable[[str], None]) -> None:
        """``show`` turns an amount of work into words."""
        self._what = what
        self._show = show
        self._say = say
        self._began = self._said = trio.current_time()

    def at(self, done: int, total: int) -> None:
        """So much of the ``total`` is done, which may grow meanwhile."""
        now = trio.current_time()
        if now - self._said < SAY_EVERY_S:
            return
        self._said = now
        words = f"{self._what}: {self._show(done)} of {self._show(max(done, total))}"
        if 0 < done < total:
            left_s = (now - self._began) * (total - done) / done
            words += f", about {duration(int(left_s * 1000))} left"
        self._say(words)
