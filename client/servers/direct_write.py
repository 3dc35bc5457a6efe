"""Small synced writes that go from the client to all replicas at once. Does no I/O.

Usually the primary numbers a write and forwards it. But the only writer of a chunk knows the next
serial number as well as the primary does. It therefore sends the numbered write to each replica
itself, instead of waiting for two servers in sequence. The single writer of a ledger does the same
in "The BookKeeper protocol" (Apache BookKeeper's documentation, "Ledgers").

The number is a guess, and safety does not depend on it. A replica accepts only the next number, and
a write is complete only when all replicas have accepted it, so all have the completed writes in the
same order. If another client has written meanwhile, all replicas refuse, and the write goes to the
primary. If only some refuse, they are treated as failed.
"""

from collections.abc import Callable

from ...fs.errors import TideError
from ...fs.messages.chunk import Written
from ...fs.messages.locations import ChunkLocation, ServerAddress

CHUNKS_MAX = 1_024

Failures = list[tuple[ServerAddress, TideError]]


class Serials:
    """The serial numbers of the last synced writes of this client."""

    def __init__(self) -> None:
        self._last: dict[int, tuple[int, int, bool]] = {}
        """By chunk: its version, the serial number, and whether this client also made the write
        before."""

    def next(self, location: ChunkLocation) -> int:
        """The serial number of the next write; 0 if it is unknown or other clients seem to write
        too."""
        version, serial, is_sole_writer = self._last.get(location.handle, _NONE)
        return serial + 1 if is_sole_writer and version == location.version else 0

    def written(self, location: ChunkLocation, serial: int) -> None:
        """Record that all replicas have accepted a write with this serial number."""
        version, before, _ = self._last.pop(location.handle, _NONE)
        is_sole_writer = version == location.version and serial == before + 1
        self._last[location.handle] = location.version, serial, is_sole_writer
        if len(self._last) > CHUNKS_MAX:
            del self._last[next(iter(self._last))]

    def forget(self, handle: int) -> None:
        """Drop a chunk's serial number, after a failed write or before an untracked one."""
        self._last.pop(handle, None)


_NONE = 0, 0, False


class ReplicaReplies:
    """Collects the replies of ``count`` replicas, and then calls ``done`` with the failures."""

    __slots__ = ("_done", "_failures", "_left")

    def __init__(self, count: int, done: Callable[[Failures], None]) -> None:
        self._left = count
        self._done = done
        self._failures: Failures = []

    def take(self, replica: ServerAddress, outcome: Written | TideError, _: memoryview) -> None:
        """Record the reply of one replica."""
        if isinstance(outcome, TideError):
            self._failures.append((replica, outcome))
        self._left -= 1
        if not self._left:
            self._done(self._failures)
