"""Measures the rate of a repair, and estimates its end. Does no I/O: the caller passes the time."""

from collections import deque
from math import ceil
from typing import NamedTuple

from ...fs.messages.health import RepairProgress

WINDOW_MS = 60_000


class CopyTotals(NamedTuple):
    """The copies that had succeeded at some time."""

    time_ns: int
    copies: int
    copied_bytes: int


class RepairMeter:
    """The rate over the last ``WINDOW_MS``, or since the repair began."""

    def __init__(self) -> None:
        self._copies = 0
        self._copied_bytes = 0
        self._samples = deque([CopyTotals(0, 0, 0)])

    def copied(self, length: int) -> None:
        """Count a new replica."""
        self._copies += 1
        self._copied_bytes += length

    def sample(self, now_ns: int, *, is_repairing: bool) -> None:
        """Advance the window. Call this periodically, and just before a repair begins."""
        if not is_repairing:
            self._samples.clear()
        self._samples.append(CopyTotals(now_ns, self._copies, self._copied_bytes))
        while now_ns - self._samples[0].time_ns > WINDOW_MS * 10**6:
            self._samples.popleft()

    def progress(self, now_ns: int, remaining_copies: int) -> RepairProgress:
        """The current rate, and the time that the remaining copies take at that rate."""
        first = self._samples[0]
        copies = self._copies - first.copies
        elapsed_s = (now_ns - first.time_ns) / 1e9
        if not copies or elapsed_s <= 0:
            return RepairProgress(0.0, 0, None)
        bytes_per_s = round((self._copied_bytes - first.copied_bytes) / elapsed_s)
        remaining_s = ceil(remaining_copies * elapsed_s / copies)
        return RepairProgress(copies / elapsed_s, bytes_per_s, remaining_s)
