"""The progress of a transfer: one line on standard error, if that is a terminal."""

import os
import sys
import unicodedata

import click

from ...fs.ports.clock import RealClock
from ...fs.process.quantities import format_size
from ..console import ERASE_LINE, count

REDRAW_NS = 100_000_000
COLUMNS = 80


class Progress:
    """Counts the files and bytes of a transfer, and shows the state of the current file."""

    def __init__(self) -> None:
        self.files = 0
        self.bytes = 0
        self._clock = RealClock()
        self._began_ns = self._drawn_ns = 0
        self._is_enabled = self._is_drawn = False
        self._name = ""
        self._size = self._done = 0

    def enable(self) -> None:
        """Show the line, if standard error is a terminal."""
        self._is_enabled = sys.stderr is not None and sys.stderr.isatty()
        self._began_ns = self._clock.monotonic_ns()

    def begin(self, name: str, size: int) -> None:
        """Start a file. A ``size`` of 0 may be unknown."""
        self._name, self._size, self._done = name, size, 0
        self.advance(0)

    def advance(self, done: int) -> None:
        """Count bytes of the current file."""
        self._done += done
        now_ns = self._clock.monotonic_ns()
        if self._is_enabled and (not self._is_drawn or now_ns - self._drawn_ns >= REDRAW_NS):
            self._drawn_ns, self._is_drawn = now_ns, True
            self._write(self._line(max(now_ns - self._began_ns, 1)))

    def end(self) -> None:
        """Count the current file as complete."""
        self.files += 1
        self.bytes += self._done

    def erase(self) -> None:
        """Remove the line, so that a message can follow."""
        if self._is_drawn:
            self._is_drawn = False
            self._write("")

    def _line(self, elapsed_ns: int) -> str:
        state = format_size(self._done)
        if self._size:
            state += f" of {format_size(self._size)} ({min(100, self._done * 100 // self._size)}%)"
        state += f", {format_size((self.bytes + self._done) * 10**9 // elapsed_ns)}/s"
        if self.files:
            state += f", {count(self.files, 'file')} done"
        width = _columns() - 1
        return f"{state}  {_end_of(self._name, width - len(state) - 2)}"[:width]

    def _write(self, text: str) -> None:
        try:
            click.echo(ERASE_LINE + text, err=True, nl=False)
        except OSError:  # the terminal is gone, and the transfer must still clean up
            self._is_enabled = False


def _columns() -> int:
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or COLUMNS
    except OSError:
        return COLUMNS


def _end_of(text: str, width: int) -> str:
    """The longest suffix that fits into ``width`` columns."""
    for at in reversed(range(len(text))):
        width -= 2 if unicodedata.east_asian_width(text[at]) in "WF" else 1
        if width < 0:
            return text[at + 1 :]
    return text
