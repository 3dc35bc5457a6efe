"""Makes the steps that the checkers of ``tidefs stress`` take."""

from math import inf, nextafter

import trio
from tidefs.deploy.fstest.stress.model import WorkloadStep


class Steps:
    """The steps on one file. Their times differ, although virtual time often stands still."""

    def __init__(self) -> None:
        self._last_s = 0.0

    def now(self, name: str, what: str) -> WorkloadStep:
        """A step of the application ``name``, without a duration."""
        self._last_s = max(trio.current_time(), nextafter(self._last_s, inf))
        return WorkloadStep(name, what, self._last_s, self._last_s)
