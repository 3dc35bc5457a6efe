"""Reports the events that could not be raised, in the mount's status and log.

inotify's own signal for lost events, IN_Q_OVERFLOW, cannot be raised from outside the kernel.
"""

import logging

import trio

from ...fs.limits import INOTIFY_WARNING_INTERVAL_MS
from ..servers.counters import InotifyCounters

log = logging.getLogger(__name__)


class Report:
    """Updates the counters of a mount, and logs each reason at most once in an interval."""

    def __init__(self, counters: InotifyCounters) -> None:
        self.counters = counters
        self._quiet_until_s: dict[str, float] = {}

    def missed(self, reason: str, example: str = "") -> None:
        """Record one change that has raised no event."""
        self.counters.missed += 1
        self.trouble(reason, example)

    def trouble(self, reason: str, example: str = "") -> None:
        """Record why watchers miss changes. ``reason`` is one of a few fixed texts."""
        text = self.counters.trouble = f"{reason} ({example})" if example else reason
        self._warn(reason, f"inotify misses changes from other machines: {text}")

    def late(self, reason: str) -> None:
        """Record that changes may have been lost before a watch was found. Later ones are not."""
        self.counters.late += 1
        self._warn(reason, f"a new inotify watch may have missed its first changes: {reason}")

    def _warn(self, reason: str, text: str) -> None:
        now_s = trio.current_time()
        if self._quiet_until_s.get(reason, now_s) <= now_s:
            self._quiet_until_s[reason] = now_s + INOTIFY_WARNING_INTERVAL_MS / 1000
            log.warning("%s", text)
