"""Free space for the metadata: changes are refused before the disk is full, never half way.

A reserve is kept for changes that free space (deleting) and for checkpoints.
"""

from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.limits import FREE_SPACE_RESERVE_BYTES, FREE_SPACE_RESERVE_PARTS, MIB
from ...fs.messages.access import RemoveAccess
from ...fs.messages.base import Message
from ...fs.messages.locks import Unlock, Withdraw
from ...fs.messages.meta import RemoveDirectory, RemoveXattr, SetAttributes, Unlink
from ...fs.messages.modlog import Reintegrate
from ...fs.messages.snapshots import RemoveSnapshot
from ...fs.ports.clock import Clock
from ...fs.ports.disk import Disk
from ..state.entries import (
    DoubtChunks,
    EmptyBin,
    EndSession,
    Noop,
    Reap,
    ReserveHandles,
    StartSession,
)

LOOK_EVERY_NS = 100 * 10**6

_FREES_SPACE = (
    Unlink,
    RemoveDirectory,
    RemoveXattr,
    Unlock,
    Withdraw,
    # Its changes are done for the applications of its client, which stops acknowledging more
    # changes when it learns of the full disk.
    Reintegrate,
    DoubtChunks,
    EndSession,
    Reap,
    EmptyBin,
    RemoveSnapshot,
    RemoveAccess,
    # A client that wants to delete needs a session first, and a leader must be able to begin its
    # term.
    StartSession,
    Noop,
    ReserveHandles,
)


class Room(NamedTuple):
    """The free space, and the part of it that is reserved."""

    free_bytes: int
    reserve_bytes: int

    @property
    def spare_bytes(self) -> int:
        """How much can be used before changes are refused. Negative: they are refused."""
        return self.free_bytes - self.reserve_bytes


def room_of(disk: Disk) -> Room:
    """The present free space."""
    space = disk.space()
    part = space.total_bytes // FREE_SPACE_RESERVE_PARTS
    return Room(space.free_bytes, min(FREE_SPACE_RESERVE_BYTES, part))


class SpaceGuard:
    """Checks the free space regularly, and refuses changes in time."""

    def __init__(self, disk: Disk, clock: Clock, folder: str) -> None:
        """``folder``: the name of the data folder in messages to people."""
        self._disk = disk
        self._clock = clock
        self._folder = folder
        self._looked_ns = -LOOK_EVERY_NS
        self._room = Room(0, 0)

    def room(self) -> Room:
        """The free space, at most ``LOOK_EVERY_NS`` old."""
        now_ns = self._clock.monotonic_ns()
        if now_ns - self._looked_ns >= LOOK_EVERY_NS:
            self._looked_ns = now_ns
            self._room = room_of(self._disk)
        return self._room

    def check(self, request: Message) -> None:
        """NO_SPACE, naming the folder and how much is missing, when ``request`` must wait."""
        free_bytes, reserve_bytes = self.room()
        if free_bytes >= reserve_bytes:
            return
        needed_bytes = reserve_bytes // 2 if frees_space(request) else reserve_bytes
        if free_bytes < needed_bytes:
            raise TideError(Code.NO_SPACE, self.sentence(needed_bytes - free_bytes))

    @property
    def nearly_full(self) -> str:
        """A warning for a person, before anything is refused."""
        room = self.room()
        return (
            f"the disk with the metadata ({self._folder}) is nearly full:"
            f" {room.free_bytes // MIB} MiB are free, below {room.reserve_bytes // MIB} MiB nothing"
            " can be changed any more"
        )

    def sentence(self, missing_bytes: int) -> str:
        """For a person: what is full and how much would help."""
        missing_mib = -(-missing_bytes // MIB)
        return (
            f"the disk with the metadata ({self._folder}) is full: "
            f"free {missing_mib} MiB on it, or move the folder to a larger one"
        )


def frees_space(request: Message) -> bool:
    """Whether a change frees space, so that it may use the first half of the reserve."""
    if isinstance(request, SetAttributes):
        return request.size is not None
    return isinstance(request, _FREES_SPACE)
