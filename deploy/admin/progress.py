"""Prints the progress of a long command."""

import time
from collections.abc import Callable

from ..terminal.console import echo


class ProgressLines:
    """Prints at most one line in ``every_s``, and never the same line twice in a row. A short
    command prints nothing, unless ``at_once``."""

    def __init__(
        self,
        every_s: float,
        say: Callable[[str], None] = echo,
        now_s: Callable[[], float] = time.monotonic,
        *,
        at_once: bool = False,
    ) -> None:
        self._every_s = every_s
        self._say = say
        self._now_s = now_s
        self._due_s = now_s() + (0 if at_once else every_s)
        self._last = ""

    def show(self, line: str) -> None:
        """Print a line if one is due. An empty line is ignored."""
        if line not in ("", self._last) and self._now_s() >= self._due_s:
            self._last, self._due_s = line, self._now_s() + self._every_s
            self._say(line)
