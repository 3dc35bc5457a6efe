"""Small synced writes that go from the client to all replicas at once. Pure.

Usually the primary numbers a write and passes it on. But the only writer of a chunk knows the next
serial number as well as the primary does. So it sends the write with that number to each replica
itself, and does not wait for two servers one after the other. The single writer of a ledger does
the same in "The BookKeeper protocol" (Apache BookKeeper's documentation, "Ledgers").

The number is a guess, and safety does not depend on it. A replica takes only the number that comes
next, and a write is done only when all have taken it: so all have the writes that are done in one
order. If another client has written meanwhile, all refuse, and the write goes to the primary. If
only some refuse, they are treated like replicas that have failed.
"""

from collections.abc import Callable

from ...fs.errors import TideError
from ...fs.messages.chunk import Written
from ...fs.messages.places import ChunkPlace, ServerPlace

CHUNKS_MAX = 1_024

Failures = list[tuple[ServerPlace, TideError]]


class Serials:
    """The serial numbers of the last synced writes of this client."""

    def __init__(self) -> None:
        self._last: dict[int, tuple[int, int, bool]] = {}
        """By chunk: its version, the number, and whether the write before it was ours, too."""

    def next(self, place: ChunkPlace) -> int:
        """The number of the next write. 0: it is not known, or others seem to write there, too."""
        version, serial, is_alone = self._last.get(place.handle, _NONE)
        return serial + 1 if is_alone and version == place.version else 0

    def written(self, place: ChunkPlace, serial: int) -> None:
        """All replicas have taken a write with this number."""
        version, before, _ = self._last.pop(place.handle, _NONE)
        is_alone = version == place.version and serial == before + 1
        self._last[place.handle] = place.version, serial, is_alone
        if len(self._last) > CHUNKS_MAX:
            del self._last[next(iter(self._last))]

    def forget(self, handle: int) -> None:
        """A write has failed, or one is sent whose number is not noted."""
        self._last.pop(handle, None)


_NONE = 0, 0, False


class Replies:
    """Collects the replies of ``count`` replicas, and then calls ``done`` with the failures."""

    __slots__ = ("_done", "_failures", "_left")

    def __init__(self, count: int, done: Callable[[Failures], None]) -> None:
        self._left = count
        self._done = done
        self._failures: Failures = []

    def take(self, replica: ServerPlace, outcome: Written | TideError, _: memoryview) -> None:
        """One of them has answered."""
        if isinstance(outcome, TideError):
            self._failures.append((replica, outcome))
        self._left -= 1
        if not self._left:
            self._done(self._failures)
