"""Allocates chunk handles and versions that are unique across all leaders."""

from collections.abc import Callable

from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle, ChunkVersion, version_of


class HandleAllocator:
    """Allocates handles from ranges that log entries have reserved for this leader."""

    def __init__(self, request_range: Callable[[], None], low: int) -> None:
        """``request_range`` is called once to request another range whenever ``low`` or fewer
        handles remain."""
        self._request_range = request_range
        self._low = low
        self._next = self._end = 0
        self._later: list[tuple[int, int]] = []
        self._is_requested = False

    def add(self, first: int, count: int) -> None:
        """Add a newly reserved range."""
        self._is_requested = False
        self._later.append((first, first + count))

    def failed(self) -> None:
        """Record a failed reservation, so that the next allocation requests a range again."""
        self._is_requested = False

    def take(self) -> ChunkHandle:
        """Allocate an unused handle. Raises UNAVAILABLE while the next range is not yet
        reserved."""
        if self._next == self._end and self._later:
            self._next, self._end = self._later.pop(0)
        left = self._end - self._next + sum(end - first for first, end in self._later)
        if left <= self._low and not self._is_requested:
            self._is_requested = True
            self._request_range()
        if self._next == self._end:
            raise TideError(Code.UNAVAILABLE, "no chunk handles are reserved at the moment")
        self._next += 1
        return ChunkHandle(self._next - 1)


class VersionCounter:
    """Allocates the chunk versions of one term."""

    def __init__(self, term: int) -> None:
        self._term = term
        self._counter = 0

    def next(self) -> ChunkVersion:
        """Allocate a version above all versions of this term and of earlier terms."""
        self._counter += 1
        return version_of(self._term, self._counter)
