"""Live progress on standard error: one line that a terminal rewrites, or else a log."""

import shutil
import sys

import click
import trio

from .....fs.process.quantities import format_clock
from ....console import ERASE_LINE
from ...testbed.time_source import now_s
from ..fault_log import FaultLog
from ..latencies import Histogram
from .layout import WIDTH, wrapped

TICK_S = 0.25
LOG_EVERY_S = 10.0


class ProgressDisplay:
    """Shows the round, its phase and the operation count, and each fault as it begins."""

    def __init__(self, began_s: float) -> None:
        self._began_s = began_s
        self._is_terminal = sys.stderr.isatty()
        self._phase = "starting"
        self._status = ""
        self._log: FaultLog | None = None
        self._faults_shown = 0
        self._operations = self._failed = 0
        self._logged_s = began_s

    def phase(self, number: int, name: str, log: FaultLog | None = None) -> None:
        """Begin a phase of a round. ``log``: the faults to show during the phase."""
        self._show_faults()
        self._phase, self._log, self._faults_shown = f"round {number}, {name}", log, 0
        self._show_status()

    def set_status(self, text: str, *, at_once: bool = False) -> None:
        """Show this text instead of the round and its operations. Without ``at_once``, any thread
        may call this."""
        self._status = text
        if at_once:
            self._show_status()

    def count(self, latencies: Histogram) -> None:
        """Count operations."""
        self._operations += latencies.count
        self._failed += latencies.failed

    def say(self, text: str) -> None:
        """Show a line that stays."""
        margin = f"{format_clock(now_s() - self._began_s):>7}  "
        lines = wrapped([text], width=WIDTH - len(margin))
        self._write(margin + f"\n{' ' * len(margin)}".join(lines) + "\n")

    def end_faults(self) -> None:
        """Stop reading the fault log, which is about to be closed."""
        self._show_faults()
        self._log = None

    async def run(self) -> None:
        """Update the display until cancelled."""
        try:
            while True:
                await trio.sleep(TICK_S)
                self._show_faults()
                if self._is_terminal or now_s() - self._logged_s >= LOG_EVERY_S:
                    self._show_status()
        finally:
            self._write("")

    def _show_faults(self) -> None:
        faults = [] if self._log is None else self._log.injected()
        for fault in faults[self._faults_shown :]:
            self.say(f"fault: {fault.description}")
            self._faults_shown += 1

    def _show_status(self) -> None:
        counts = f"{self._operations:,} operations, {self._failed:,} interrupted"
        text = self._status or f"{self._phase}: {counts}"
        self._logged_s = now_s()
        if self._is_terminal:
            line = f"{format_clock(now_s() - self._began_s):>7}  {text}"
            self._write(line[: shutil.get_terminal_size().columns - 1])
        else:
            self.say(text)

    def _write(self, text: str) -> None:
        try:
            click.echo(ERASE_LINE * self._is_terminal + text, err=True, nl=False)
        except OSError:  # the terminal is gone, and the test must still clean up
            self._is_terminal = False
