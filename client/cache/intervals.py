"""Sets of byte ranges: which bytes of a file are cached, dirty or in flight. Does no I/O.

A set is a sorted list of edges ``[start, end, start, end, ...]``. Ranges are half open, and
adjacent ranges are merged, so every query takes one or two binary searches. An odd insertion
position is inside a range.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

Range = tuple[int, int]
"""``(start, end)`` in bytes, ``end`` not included."""

END_OF_FILE_MAX = 1 << 62
"""An offset beyond the end of any file."""


class IntervalSet:
    """A set of byte offsets, stored as ranges. ``bytes`` is the number of offsets."""

    __slots__ = ("_edges", "bytes")

    def __init__(self, ranges: Iterable[Range] = ()) -> None:
        self._edges: list[int] = []
        self.bytes = 0
        for start, end in ranges:
            self.add(start, end)

    def __iter__(self) -> Iterator[Range]:
        edges = self._edges
        return zip(edges[::2], edges[1::2], strict=True)

    def __bool__(self) -> bool:
        return bool(self._edges)

    def __len__(self) -> int:
        """The number of ranges."""
        return len(self._edges) // 2

    def __eq__(self, other: object) -> bool:
        return isinstance(other, IntervalSet) and self._edges == other._edges

    __hash__ = None  # type: ignore[assignment]  # it changes

    def __repr__(self) -> str:
        return f"IntervalSet({list(self)})"

    @property
    def end(self) -> int:
        """The offset after the last byte; 0 when the set is empty."""
        return self._edges[-1] if self._edges else 0

    def listed(self, count_max: int) -> list[Range]:
        """All ranges; an empty list if there are more than ``count_max``."""
        edges = self._edges
        if len(edges) == 2:
            return [(edges[0], edges[1])]
        return list(self) if len(edges) <= 2 * count_max else []

    def add(self, start: int, end: int) -> int:
        """Add a range. Return the number of new bytes."""
        if start >= end:
            return 0
        edges = self._edges
        if not edges:
            edges += start, end
            self.bytes = end - start
            return end - start
        if edges[-2] <= start <= edges[-1]:  # it continues the last range
            new = max(end - edges[-1], 0)
            edges[-1] += new
            self.bytes += new
            return new
        low = bisect_left(edges, start)
        high = bisect_right(edges, end)
        if low < high:
            new = end - start - _covered(edges, low, high, start, end)
            edges[low:high] = (start, end)[low % 2 : 2 - high % 2]
        elif low % 2:
            return 0
        else:
            new = end - start
            edges[low:low] = start, end
        self.bytes += new
        return new

    def remove(self, start: int, end: int) -> int:
        """Remove a range. Return the number of bytes removed."""
        edges = self._edges
        if start >= end or not edges:
            return 0
        if start <= edges[0] and edges[-1] <= end:
            gone = self.bytes
            self.bytes = 0
            edges.clear()
            return gone
        low = bisect_left(edges, start)
        high = bisect_right(edges, end)
        if low == high and not low % 2:
            return 0
        gone = _covered(edges, low, high, start, end)
        edges[low:high] = (start, end)[1 - low % 2 : 1 + high % 2]
        self.bytes -= gone
        return gone

    def clear(self) -> None:
        self._edges.clear()
        self.bytes = 0

    def covers(self, start: int, end: int) -> bool:
        """Whether the set contains all of the range."""
        if start >= end:
            return True
        at = bisect_right(self._edges, start)
        return at % 2 == 1 and self._edges[at] >= end

    def intersects(self, start: int, end: int) -> bool:
        """Whether the set contains any byte of the range."""
        if start >= end:
            return False
        at = bisect_right(self._edges, start)
        return at % 2 == 1 or (at < len(self._edges) and self._edges[at] < end)

    def count(self, start: int, end: int) -> int:
        """How many bytes of the range the set contains."""
        if start >= end:
            return 0
        edges = self._edges
        return _covered(edges, bisect_left(edges, start), bisect_right(edges, end), start, end)

    def within(self, start: int, end: int) -> list[Range]:
        """The parts of the range that the set contains."""
        edges = self._edges
        at = bisect_right(edges, start)
        at -= at % 2
        found = []
        while at < len(edges) and edges[at] < end:
            begin = max(edges[at], start)
            stop = min(edges[at + 1], end)
            if begin < stop:
                found.append((begin, stop))
            at += 2
        return found

    def gaps(self, start: int, end: int) -> list[Range]:
        """The parts of the range that the set lacks."""
        found = []
        for begin, stop in self.within(start, end):
            if start < begin:
                found.append((start, begin))
            start = stop
        if start < end:
            found.append((start, end))
        return found

    def around(self, offset: int) -> Range | None:
        """The whole range that holds ``offset``."""
        at = bisect_right(self._edges, offset)
        return (self._edges[at - 1], self._edges[at]) if at % 2 else None


def _covered(edges: list[int], low: int, high: int, start: int, end: int) -> int:
    """Count the bytes of a range that are in the set; ``edges[low:high]`` are the edges within the
    range. The count is the sum of the ends minus the sum of the starts, clipped to the range."""
    ends = sum(edges[low | 1 : high : 2]) + high % 2 * end
    return ends - sum(edges[low + low % 2 : high : 2]) - low % 2 * start
