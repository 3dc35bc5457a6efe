"""Allocates handles and versions, and tracks the reserved chunks that are not in a file yet.

A session may write a reserved chunk. Reservations exist in the leader's memory only; sessions
reclaim theirs after a failover. Sessions never share a reserved chunk: a writer that grows a small
file copies its inline data into the chunk, which would overwrite newer data if another session had
committed that chunk meanwhile. The first session to commit creates the chunk; the others get
LAYOUT_CHANGED and write to that chunk.
"""

from collections.abc import Callable, Iterable

from ...fs.errors import Code, TideError
from ...fs.ids import ROOT, ChunkHandle, ChunkVersion, version_of


class Reservation:
    """A handle for the chunk at ``index`` of ``inode``, for one session to write."""

    def __init__(
        self, session: int, inode: int, index: int, handle: int, volume: int = ROOT
    ) -> None:
        self.session = session
        self.inode = inode
        self.index = index
        self.handle = handle
        self.volume = volume
        """The volume of the file."""
        self.version = 0
        """The last granted version; 0 if unknown because the reservation was reclaimed."""
        self.servers: tuple[int, ...] = ()
        """The servers that were named in the grant."""
        self.is_reclaimed = False
        """Whether the reservation was reclaimed from an earlier leader, so its chunk may be
        written."""


class Reservations:
    """All reservations, indexed by chunk map slot, by handle and by session.

    A reservation is in all three indexes from ``reserve`` to ``drop``. A slot has at most one for
    each session, and a handle at most one.
    """

    def __init__(self, dropped: Callable[[int], None]) -> None:
        """``dropped`` is called with the handle of each dropped reservation."""
        self._dropped = dropped
        self._by_slot: dict[tuple[int, int], dict[int, Reservation]] = {}
        self._by_handle: dict[int, Reservation] = {}
        self._by_session: dict[int, set[int]] = {}

    def at(self, session: int, inode: int, index: int) -> Reservation | None:
        """The session's reservation for this chunk map slot."""
        return self._by_slot.get((inode, index), {}).get(session)

    def of(self, handle: int) -> Reservation | None:
        return self._by_handle.get(handle)

    def __contains__(self, handle: int) -> bool:
        return handle in self._by_handle

    def __len__(self) -> int:
        return len(self._by_handle)

    def reserve(
        self, session: int, inode: int, index: int, handle: int, volume: int = ROOT
    ) -> Reservation:
        """Reserve an unused handle for a chunk map slot where the session has no reservation."""
        assert handle not in self._by_handle, f"chunk {handle} is reserved already"
        sessions = self._by_slot.setdefault((inode, index), {})
        assert session not in sessions, f"session {session} has chunk {index} of inode {inode}"
        found = Reservation(session, inode, index, handle, volume)
        sessions[session] = self._by_handle[handle] = found
        self._by_session.setdefault(session, set()).add(handle)
        return found

    def drop(self, handle: int) -> None:
        """Drop the reservation of a handle, if any."""
        found = self._by_handle.pop(handle, None)
        if found is None:
            return
        sessions = self._by_slot[found.inode, found.index]
        del sessions[found.session]
        if not sessions:
            del self._by_slot[found.inode, found.index]
        self._by_session[found.session].discard(handle)
        self._dropped(handle)

    def drop_at(self, inode: int, index: int) -> list[int]:
        """Drop all reservations for a chunk map slot that is now filled. Return their handles."""
        sessions = self._by_slot.get((inode, index), {})
        return self._drop_all(found.handle for found in sessions.values())

    def end(self, session: int) -> list[int]:
        """Drop the reservations of an ended session. Return their handles."""
        dropped = self._drop_all(self._by_session.get(session, ()))
        self._by_session.pop(session, None)
        return dropped

    def keep_only(self, session: int, handles: Iterable[int]) -> list[int]:
        """Drop the session's reservations other than ``handles``. Return the dropped handles."""
        return self._drop_all(self._by_session.get(session, set()).difference(handles))

    def _drop_all(self, handles: Iterable[int]) -> list[int]:
        dropped = sorted(handles)
        for handle in dropped:
            self.drop(handle)
        return dropped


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
