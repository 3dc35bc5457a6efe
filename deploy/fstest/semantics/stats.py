"""Measures the requests that a mount sends to the servers, from the mount's own counters."""

import json
import os
from pathlib import Path

from .model import Trips

ATTRIBUTE = "user.tidefs.stats"
BACKGROUND = frozenset({"KeepAlive", "GetMember", "Release", "NoteReadings", "ListVolumes"})
"""Background and deferred requests, which are not attributed to a step."""


class Meter:
    """Counts the round trips of one mount between two samples.

    Reading the attribute itself causes round trips if the kernel has no cached attributes for the
    permission check. The attribute is therefore read twice at first, and the difference is
    subtracted from each sample.
    """

    def __init__(self, point: Path) -> None:
        self._point = point
        first = _read_counts(point)
        self._last = _read_counts(point)
        self._cost = between(first, self._last)

    def read(self) -> Trips | None:
        """Return the requests since the last sample; None if unknown."""
        before, self._last = self._last, _read_counts(self._point)
        return between(self._cost, between(before, self._last))


def _read_counts(point: Path) -> Trips | None:
    """How often each request was sent since the mount."""
    try:
        fields = json.loads(os.getxattr(point, ATTRIBUTE))
    except (OSError, ValueError):
        return None
    trips = fields.get("round_trips") if isinstance(fields, dict) else None
    return trips if isinstance(trips, dict) else None


def between(before: Trips | None, after: Trips | None) -> Trips | None:
    """Return the increase of each count; None if either sample is unknown. Pure."""
    if before is None or after is None:
        return None
    return {
        name: count - before.get(name, 0)
        for name, count in after.items()
        if count > before.get(name, 0) and name not in BACKGROUND
    }
