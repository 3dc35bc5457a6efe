"""The bad blocks that chunkservers have reported to this leader."""

from collections import deque
from itertools import islice
from typing import NamedTuple

INCIDENTS_REMEMBERED = 100_000
REPORTED_FOR_NS = 600 * 10**9
"""How long damage that was repaired is still reported."""


class Incident(NamedTuple):
    """A bad block that a chunkserver has found."""

    at_ns: int
    handle: int
    server: int
    offset: int


class IncidentLog:
    """The most recent incidents, numbered from 1."""

    def __init__(self) -> None:
        self.number = 0
        """The number of the latest incident."""
        self.reported = 0
        """The number of the latest incident that a check has included in its report."""
        self._incidents: deque[Incident] = deque(maxlen=INCIDENTS_REMEMBERED)

    def note(self, incident: Incident) -> None:
        self.number += 1
        self._incidents.append(incident)

    def after(self, number: int, most: int) -> list[Incident]:
        """Up to ``most`` incidents after the incident with this number."""
        start = max(0, len(self._incidents) - max(0, self.number - number))
        return list(islice(self._incidents, start, start + most))

    def recent(self, now_ns: int) -> list[Incident]:
        return [i for i in self._incidents if now_ns - i.at_ns < REPORTED_FOR_NS]
