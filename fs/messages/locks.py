"""Client to metaserver: advisory locks. They are in the replicated state, held by (session, owner).

A lock lasts until it is released or its session ends. A request that must wait gets a *ticket* at
once, and occupies no slot. The leader sends ``LocksGranted`` when the lock is granted. That notice
may be lost, so the client also polls (``GetSessionLocks``), after each new connection and
periodically.

Each grant has a *fencing token*: the log index of the entry that granted it (a sequencer in Chubby,
section 2.4). Writes carry it, and a chunkserver refuses a token that is older than one it has seen.
"""

from enum import IntEnum

from ..attributes import Attributes
from .base import Done, Message, Notice, Request, method
from .meta import Change


class LockKind(IntEnum):
    """Locks of different kinds do not conflict. The numbers are in the log."""

    RANGE = 1
    """fcntl(2): F_SETLK and open file description locks, which the kernel does not distinguish.
    Deadlocks are detected: the request that would complete the cycle gets DEADLOCK."""
    WHOLE = 2
    """flock(2): always the whole file. As flock(2) says, a conversion first releases the old lock.
    Deadlocks are not detected, as on any Unix."""
    APPEND = 3
    """The append lock, which TideFS uses internally to make O_APPEND atomic across mounts."""


class LockAnswer(Message):
    """``token``: the fencing token of the grant, or 0 if the request is queued with ``ticket``.

    ``attributes`` are those of the file at that moment. ``after_loss``: a session that held an
    exclusive lock on this file expired, and may still write. Before the new holder gets the lock,
    its client requests all chunks of the file with GetLayout(write). This raises their versions, so
    that late writes are refused everywhere.

    ``generation``: the leader's generation (`leases.py`) when it sent this reply; 0: unknown. For a
    lock that was held already, that is later than the grant.

    ``database``: for a presence lock (`metaserver/state/locks/shared_memory.py`), the files that
    the shared memory describes. The lock is a consistency point for them too.
    """

    token: int
    ticket: int
    attributes: Attributes
    after_loss: bool
    generation: int = 0
    database: tuple[int, ...] = ()


@method(0x0160)
class SetLock(Change[LockAnswer]):
    """Lock the bytes ``start`` to ``end - 1`` (LOCK_END: however the file grows).

    When the lock is granted, it replaces what the same owner holds there (fcntl(2)). Without
    ``wait`` a conflict is WOULD_BLOCK. DEADLOCK: see LockKind. ``owner`` is a number that the
    client assigns to the holder; ``pid`` is for output. ``is_mapped``: this downgrade makes a
    presence lock (`metaserver/state/locks/shared_memory.py`). A request for the presence lock of a
    database gets WOULD_BLOCK for the locks of another session even with ``wait``.

    NO_LOCKS: a limit is reached. STALE_HANDLE: the inode was deleted, with its locks. INVALID: the
    range is empty or ends after LOCK_END, a WHOLE or APPEND lock does not span the whole file, or
    an APPEND lock is not exclusive.
    """

    inode: int
    kind: LockKind
    owner: int
    exclusive: bool
    start: int
    end: int
    wait: bool
    pid: int
    is_mapped: bool = False


@method(0x0161)
class Unlock(Change[Done]):
    """Release these bytes, as far as they are locked. This never fails for bytes that are not
    locked, nor for a deleted file."""

    inode: int
    kind: LockKind
    owner: int
    start: int
    end: int


@method(0x0162)
class Withdraw(Change[LockAnswer]):
    """Cancel a waiting request. If the lock was granted meanwhile, it is held, and ``token`` is
    set. Otherwise ``token`` is 0, and the request has no effect."""

    inode: int
    ticket: int


class SessionLocks(Message):
    """The tickets that wait (missing ones were granted), and the highest token of each inode."""

    waiting: list[int]
    tokens: list[tuple[int, int]]  # inode, token


@method(0x0163)
class GetSessionLocks(Request[SessionLocks]):
    """The state of the locks of this session. SESSION_EXPIRED when it has ended."""

    session: int


@method(0x0164)
class LocksGranted(Notice):
    """To the connection of the session: these tickets were granted."""

    session: int
    grants: list[tuple[int, int]]  # ticket, token


class Lock(Message):
    """One lock that is held (``token``) or requested (``token`` 0, with ``ticket``)."""

    inode: int
    kind: LockKind
    exclusive: bool
    start: int
    end: int
    session: int
    owner: int
    pid: int
    host: str  # the host of the session
    token: int
    ticket: int
    is_silent: bool = False  # the lock ends as soon as another session needs it
    is_protected: bool = False  # but not yet for the request of a reader


class LockList(Message):
    """Locks, grouped by inode: held ones by start, then waiting ones in order."""

    locks: list[Lock]
    end: bool


@method(0x0165)
class TestLock(Request[LockList]):
    """F_GETLK: the first lock that conflicts with this one of (session, owner), if there is one."""

    session: int
    inode: int
    kind: LockKind
    owner: int
    exclusive: bool
    start: int
    end: int


@method(0x0166)
class ListLocks(Request[LockList]):
    """The locks of one inode; with 0, of the inodes with numbers above ``after``: whole inodes,
    about ``count_max`` locks."""

    inode: int
    after: int
    count_max: int


@method(0x0128)
class ReclaimSession(Request[SessionLocks]):
    """Give a new ``session`` the remaining locks and open files of a ``silent`` session of the same
    machine, which ends. The reply has the locks of the new session, also if the other has ended.

    If the other session is live, its lease ends. The error is BUSY until then.
    """

    session: int
    silent: int
