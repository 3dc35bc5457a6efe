"""The recovery of an open tail, as a table of phases. Does no I/O.

`metaserver/service/tail_recovery.py` does the work of each phase, and `tests/tail_check/` runs this
table with a crash after every step. Only the last phase closes the tail, so a recovery that is
interrupted simply begins again.

| phase     | work                                       | without it                              |
|-----------|--------------------------------------------|-----------------------------------------|
| RECALLING | Recall the lease of a live writer          | The size changes under its predictions  |
| SETTLING  | Fence and equalize the replicas, and log   | The writer syncs a later end, or a      |
|           | their version                              | replica without the data stays current  |
| READING   | Have those replicas sync and state the end |                                         |
| EXCLUDING | Make the replicas without that end stale   | A power loss leaves zeros in the file   |
| KEEPING   | Log the size, and close the tail           |                                         |
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from ...fs.limits import CHUNK_BYTES
from ...fs.messages.chunk import SyncedEnd
from ..state.entries import KeepTail
from ..state.tables.tails import TailRecord


class Phase(Enum):
    RECALLING = auto()
    SETTLING = auto()
    READING = auto()
    EXCLUDING = auto()
    KEEPING = auto()
    STUCK = auto()
    """No current replica has answered. The tail stays open."""


class Recovery(NamedTuple):
    """``servers``: the replicas that stay current. ``end``: the one to log, if any."""

    token: int
    phase: Phase
    servers: tuple[int, ...] = ()
    end: SyncedEnd | None = None


def begin(token: int, *, may_hold_lease: bool) -> Recovery:
    """``may_hold_lease``: false if the end of that lease would wait for this recovery."""
    return Recovery(token, Phase.RECALLING if may_hold_lease else Phase.SETTLING)


def recalled(recovery: Recovery) -> Recovery:
    """No session has a lease on the file, and none gets one until the recovery ends."""
    return recovery._replace(phase=Phase.SETTLING)


def obsolete(recovery: Recovery) -> Recovery:
    """The chunk is lost or no longer ends the file, so there is no size to recover."""
    return recovery._replace(phase=Phase.KEEPING, end=None)


def settled(recovery: Recovery, servers: Sequence[int]) -> Recovery:
    """These replicas are identical, and the only current ones."""
    phase = Phase.READING if servers else Phase.STUCK
    return recovery._replace(phase=phase, servers=tuple(servers))


def read(recovery: Recovery, answers: Mapping[int, SyncedEnd | None]) -> Recovery:
    """``answers``: of those settled replicas that have answered, by server.

    One answer suffices, because an fsync(2) returns only after all current replicas have its end.
    The latest end may never have been acknowledged. Only the replicas that state it are then known
    to have its data on stable storage: the others were identical, but perhaps only in memory. An
    end with another token is left from an earlier tail, and its data may have been given up since.
    """
    if not answers:
        return recovery._replace(phase=Phase.STUCK)
    ends = {server: end for server, end in answers.items() if end and end.token == recovery.token}
    latest = max(ends.values(), default=None)
    servers = tuple(server for server in recovery.servers if ends.get(server) == latest)
    phase = Phase.KEEPING if servers == recovery.servers else Phase.EXCLUDING
    return recovery._replace(phase=phase, servers=servers, end=latest)


def excluded(recovery: Recovery, servers: Sequence[int]) -> Recovery:
    """These replicas have the end, and are the only current ones."""
    phase = Phase.KEEPING if servers else Phase.STUCK
    return recovery._replace(phase=phase, servers=tuple(servers))


def entry(recovery: Recovery, tail: TailRecord) -> KeepTail:
    """The entry for the last phase."""
    if recovery.end is None:
        return KeepTail(tail.inode, tail.token)
    start = (tail.size_max - 1) // CHUNK_BYTES * CHUNK_BYTES
    return KeepTail(tail.inode, tail.token, start + recovery.end.length, recovery.end.mtime_ns)
