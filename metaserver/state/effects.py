"""What an operation is given beside its request, and the effects that it has outside the state."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, TypeAlias

from ...fs.errors import TideError
from ...fs.messages.base import Message

DROPPED_AT_ONCE = 10_000


class ChunksDropped(NamedTuple):
    """These chunks belong to no file any more: their replicas are garbage."""

    handles: list[int]

    @staticmethod
    def each(handles: Sequence[int]) -> "Iterator[ChunksDropped]":
        """Split into effects that each fit into one message."""
        for start in range(0, len(handles), DROPPED_AT_ONCE):
            yield ChunksDropped(list(handles[start : start + DROPPED_AT_ONCE]))


class GrownOverCut(NamedTuple):
    """A file has grown over the cut of this chunk."""

    handle: int


class Orphaned(NamedTuple):
    """This inode lost its last name. The leader sends ``Reap`` when no session has it open."""

    inode: int


class SessionStarted(NamedTuple):
    """A session has begun."""

    session: int


class SessionEnded(NamedTuple):
    """A session has ended, and with it its open files and reservations."""

    session: int
    expired: bool


class LocksGranted(NamedTuple):
    """Locks that this session waited for were granted: (ticket, token) of each."""

    session: int
    grants: list[tuple[int, int]]


class AccessChanged(NamedTuple):
    """Some machine may do other things than before."""


class ChunkserversChanged(NamedTuple):
    """Chunkservers are to be emptied, or are gone for good."""


Effect: TypeAlias = (
    ChunksDropped
    | GrownOverCut
    | Orphaned
    | SessionStarted
    | SessionEnded
    | LocksGranted
    | AccessChanged
    | ChunkserversChanged
)


class Applied(NamedTuple):
    """The reply to the sender of an entry, and its effects."""

    reply: Message | TideError
    effects: list[Effect]


class Context(NamedTuple):
    """What the inner half of an operation is given: index and time of the log entry, and a list for
    its effects."""

    log_index: int
    time_ns: int
    """The time of day, for the times of files."""
    effects: list[Effect]
    """Operations append theirs."""
    inode: int = 0
    """The number for a new inode, if a client has given it out already; 0: the next one."""
    cluster_ns: int = 0
    """The cluster's time, for what expires."""
    wall_ns: int = 0
    """The cluster's time of day. In a batch, ``time_ns`` is the client's."""
