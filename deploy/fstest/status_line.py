"""The progress of a long test on standard error: one line that a terminal rewrites, or a sparse
log."""

import threading

from ..terminal.progress_line import ProgressLine
from .testbed.time_source import now_s

LOG_FIRST_S = 30.0
LOG_EVERY_MAX_S = 300.0
"""The pause between two lines of a log doubles, so that a long test does not flood the log. It
stops at this value, so that the test does not seem to hang."""


class StatusLine:
    """Prints only when it is called. Any thread may call the methods: lines never mix, but two
    threads may both find one due. ``every_s``: a fixed pause between two lines of a log."""

    def __init__(self, every_s: float | None = None) -> None:
        self._line = ProgressLine()
        self._pause_s = every_s or LOG_FIRST_S
        self._pause_max_s = every_s or LOG_EVERY_MAX_S
        self._due_s = now_s() + self._pause_s
        self._writing = threading.Lock()

    def show(self, status: str, *, at_once: bool = False) -> None:
        """Replace the status. A log gets it only if a line is due, or with ``at_once``."""
        if self._line.is_terminal:
            with self._writing:
                self._line.show(status)
        elif at_once or now_s() >= self._due_s:
            if not at_once:
                self._pause_s = min(2 * self._pause_s, self._pause_max_s)
            self._due_s = now_s() + self._pause_s
            self.say(status)

    def say(self, text: str) -> None:
        """Show a line that stays."""
        self._write(f"{text}\n")

    def clear(self) -> None:
        """Erase the status, before other output."""
        self._write("")

    def _write(self, text: str) -> None:
        with self._writing:
            self._line.write(text)
