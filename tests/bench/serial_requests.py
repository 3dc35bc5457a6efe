"""Counts the serial round trips in recordings of the relay, with a Lamport clock."""

import heapq
import pkgutil
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from importlib import import_module
from pathlib import Path

from tidefs.deploy.fstest.testbed.wiretap import WireMessage, Wiretap
from tidefs.fs import messages


class Recording:
    """The file to which one relay appends."""

    def __init__(self, path: Path) -> None:
        for module in pkgutil.iter_modules(messages.__path__):  # the tap omits unknown requests
            import_module(f"{messages.__name__}.{module.name}")
        self.path = path
        path.touch()
        self._read_bytes = 0
        self._wiretap = Wiretap()

    def news(self) -> Iterator[WireMessage]:
        """The messages since the previous call."""
        with self.path.open("rb") as file:
            file.seek(self._read_bytes)
            while piece := file.read(1 << 20):
                self._read_bytes += len(piece)
                yield from self._wiretap.feed(piece)


def longest_chain(
    recordings: Iterable[Recording], since_s: float, round_trip_s: float, omitted: Collection[str]
) -> int:
    """The most requests of which each was sent after the reply to the previous one had arrived."""
    places: dict[int, tuple[object, int]] = {}  # the request is retained, so its id stays unique
    travelling: deque[tuple[float, int]] = deque()
    longest = reached = 0
    for message in heapq.merge(*(one.news() for one in recordings), key=lambda one: one.at_s):
        request = message.request
        if message.at_s < since_s or type(request).__name__ in omitted:
            continue
        while travelling and travelling[0][0] <= message.at_s:
            reached = max(reached, travelling.popleft()[1])
        if message.reply is None:
            places[id(request)] = request, reached + 1
        elif (found := places.pop(id(request), None)) is not None:
            travelling.append((message.at_s + round_trip_s / 2, found[1]))
            longest = max(longest, found[1])
    return longest
