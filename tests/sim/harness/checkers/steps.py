"""Makes the steps that the checkers of ``tidefs stress`` take."""

from math import inf, nextafter

import trio
from tidefs.deploy.fstest.stress.model import Step


class Steps:
    """The steps on one file. Their times differ, although virtual time often stands still."""

    def __init__(self) -> None:
        self._last_s = 0.0

    def now(self, name: str, what: str) -> Step:
        """A step of the application ``name``, without a duration."""
        self._last_s = max(trio.current_time(), nextafter(self._last_s, inf))
        return Step(name, what, self._last_s, self._last_s)
