"""Guards the free space for the metadata: a change is refused whole, before the disk is full.

A reserve remains for changes that free space (deletions) and for checkpoints.
"""

from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ...fs.messages.access import RemoveAccess
from ...fs.messages.base import Message
from ...fs.messages.locks import Unlock, Withdraw
from ...fs.messages.meta import RemoveDirectory, RemoveXattr, SetAttributes, Unlink
from ...fs.messages.modlog import Reintegrate
from ...fs.messages.snapshots import RemoveSnapshot
from ...fs.ports.clock import Clock
from ...fs.ports.disk import Disk, DiskSpace
from ..state.entries import (
    AddWriter,
    DoubtChunks,
    DropWriter,
    EmptyBin,
    EndSession,
    NameTerm,
    Noop,
    PurgeHour,
    Reap,
    ReleaseBudgets,
    ReserveHandles,
    StartSession,
    TrimFeed,
)

POLL_INTERVAL_NS = 100 * 10**6

_FREES_SPACE = (
    Unlink,
    RemoveDirectory,
    RemoveXattr,
    Unlock,
    Withdraw,
    # The client has already acknowledged these changes to applications. It stops acknowledging
    # further changes when it learns of the full disk.
    Reintegrate,
    Reap,
    ReleaseBudgets,
    EmptyBin,
    AddWriter,  # for buffered data, and for re-replication after a power loss
    PurgeHour,
    TrimFeed,
    RemoveSnapshot,
    RemoveAccess,
    # A client that wants to delete needs a session first, and a leader must be able to begin its
    # term.
    NameTerm,
    StartSession,
    Noop,
    ReserveHandles,
)

_ENDS_SESSION = (DoubtChunks, DropWriter, EndSession)
"""Never refused here: readers wait for the leases of a dead client. These requests are few, as no
session starts meanwhile, and mostly fit into the space that the log has allocated."""


class SpaceGuard:
    """Checks the free space regularly, and refuses changes in time."""

    def __init__(self, disk: Disk, clock: Clock, directory: str) -> None:
        """``directory``: the name of the data directory in messages."""
        self._disk = disk
        self._clock = clock
        self._directory = directory
        self._polled_ns = -POLL_INTERVAL_NS
        self._space = DiskSpace(0, 0)

    def space(self) -> DiskSpace:
        """The free space, at most ``POLL_INTERVAL_NS`` old."""
        now_ns = self._clock.monotonic_ns()
        if now_ns - self._polled_ns >= POLL_INTERVAL_NS:
            self._polled_ns = now_ns
            self._space = self._disk.space()
        return self._space

    def check(self, request: Message) -> None:
        """Raise NO_SPACE, naming the directory and the shortfall, if ``request`` must wait."""
        space = self.space()
        if space.spare_bytes >= 0 or isinstance(request, _ENDS_SESSION):
            return
        needed_bytes = space.reserve_bytes // 2 if frees_space(request) else space.reserve_bytes
        if space.free_bytes < needed_bytes:
            raise TideError(Code.NO_SPACE, self.full_message(needed_bytes - space.free_bytes))

    @property
    def nearly_full(self) -> str:
        """The warning that is shown before any change is refused."""
        space = self.space()
        return (
            f"the disk with the metadata ({self._directory}) is nearly full:"
            f" {space.free_bytes // MIB} MiB are free, below {space.reserve_bytes // MIB} MiB"
            " nothing can be changed any more"
        )

    def full_message(self, missing_bytes: int) -> str:
        """Return the message that says which disk is full and how much space to free."""
        missing_mib = -(-missing_bytes // MIB)
        return (
            f"the disk with the metadata ({self._directory}) is full: "
            f"free {missing_mib} MiB on it, or move the data directory to a larger one"
        )


def frees_space(request: Message) -> bool:
    """Whether a change frees space, so that it may use the first half of the reserve."""
    if isinstance(request, SetAttributes):
        return request.size is not None
    return isinstance(request, _FREES_SPACE)
