"""Entries of the operation log, and the changes that only the leader proposes."""

import msgspec

from ...fs.codec import pack
from ...fs.messages import referrals
from ...fs.messages.access import Access
from ...fs.messages.authority import KeyRecord, Phase
from ...fs.messages.base import METHODS, Done, Message, Request, method, to_wire
from ...fs.messages.meta import Change, SessionOpened
from ...fs.messages.parity import PartContent
from ...fs.messages.raft import Configuration
from ...fs.messages.storage_classes import StorageClass, StripeShape
from ...fs.messages.tails import KeptTail
from ...fs.messages.volumes import VolumeState
from .tables.goal import Goal
from .tables.stripes import StripePhase


class LogEntry(Message):
    """One log entry: a request, with the position and time that the leader has assigned.

    ``index`` counts up from 1. ``time_ns`` is the cluster time, which never decreases from one
    entry to the next, and ``wall_ns`` the wall-clock time (both since 1970; 0: the two are equal).
    ``method`` and ``fields`` are a Change of ``fs/messages/meta`` or one of the requests below;
    ``payload`` is the request's payload. A client's change carries the (session, slot, sequence) of
    its frame; the leader's own changes have session 0.
    """

    index: int
    term: int
    time_ns: int
    session: int
    slot: int
    sequence: int
    method: int
    fields: list[object]
    payload: bytes
    wall_ns: int = 0

    def packed(self) -> bytes:
        """Encode the entry for the log."""
        return pack(to_wire(self))


class HandlesReserved(Message):
    """The requesting leader may issue the handles ``first`` to ``first + count - 1``."""

    first: int
    count: int


@method(0x0300)
class FormatCluster(Request[Done]):
    """The first change of a cluster: sets its id, its default replica count and its root.

    EXISTS if the cluster already has another id; a repetition changes nothing.
    """

    cluster: str
    replicas: int
    root_mode: int
    root_uid: int
    root_gid: int
    raises_replicas: bool = False
    stays_single: bool = False


@method(0x0301)
class Noop(Request[Done]):
    """A new leader's first entry, which commits the entries of earlier terms (Raft thesis
    3.6.2)."""


@method(0x0302)
class StartSession(Request[SessionOpened]):
    """Start a session, whose id is this entry's index. If a session with this nonce exists, the
    reply names that session. ``ends_with_lease``: its client will not reclaim it."""

    nonce: bytes
    host: str
    pid: int
    leases: bool = False
    retains_replies: bool = False
    ends_with_lease: bool = False


@method(0x0390)
class NameTerm(Request[Done]):
    """Give the current term a random name, unless it has one: see `tables/recovery.py`."""

    name: bytes


@method(0x0303)
class EndSession(Request[Done]):
    """Delete a live or silent session and its slots. No effect if the session has already ended."""

    session: int
    expired: bool


@method(0x03A0)
class SilenceSession(Request[Done]):
    """Make a live session silent. It may have these files open. ``protects``: readers cannot revoke
    its locks until ``EndProtection``. ``leased_volumes``: those in which it had write leases."""

    session: int
    open_inodes: list[int]
    protects: bool = False
    leased_volumes: tuple[int, ...] = ()


@method(0x03A1)
class InheritSession(Request[Done]):
    """Give the locks of a ``silent`` session to a live one of the same machine, and end it."""

    session: int
    silent: int


@method(0x03A2)
class RevokeLocks(Request[Done]):
    """Remove the locks on a file of those of these sessions that are still silent."""

    inode: int
    sessions: list[int]


@method(0x03A3)
class EndProtection(Request[Done]):
    """Revoke the locks of a silent session that readers wait for, and let later readers revoke the
    others. No effect on a session that is not protected."""

    session: int


@method(0x03A4)
class GrantOutOfOrder(Request[Done]):
    """Grant those of these locks that still wait, and that no held lock conflicts with."""

    waits: list[tuple[int, int]]  # ticket, inode


@method(0x0304)
class Reap(Request[Done]):
    """Delete orphans that no session has open, with their contents. Other inodes are ignored."""

    inodes: list[int]


@method(0x0305)
class ReserveHandles(Request[HandlesReserved]):
    """Raise the high-water mark of chunk handles."""

    count: int


@method(0x0306)
class GrantChunk(Request[Done]):
    """Record that every reachable replica has adopted ``version`` and was truncated to ``cut``
    bytes (-1: not truncated).

    The chunk's pending truncation is cleared only if this grant has applied it. A truncation that
    was logged meanwhile leaves a lower offset pending, and the leader must grant again before it
    replies with a layout (see ``State.chunk`` after this was applied). NO_CHUNK if the chunk was
    deleted, STALE_VERSION if it already has this version or a higher one.
    """

    handle: int
    version: int
    cut: int
    writer: int = 0
    """The session that gets the grant, as for AddWriter. 0: none, or not recorded in an old log."""
    is_unwritten: bool = False
    """``version`` is from a lost history, in which the chunk has only been copied until then."""


@method(0x0307)
class AdmitServer(Request[Done]):
    """Admit a server to the cluster, with these addresses."""

    server: int
    role: str
    host: str
    addresses: list[str]


@method(0x0308)
class SetMembers(Request[Done]):
    """Store a new Raft configuration: the state machine's form of a record of Kind.MEMBERS."""

    configuration: Configuration


@method(0x0309)
class CutTail(Request[Done]):
    """Remove a chunk's bytes past the end of its file, which no client has committed.

    A pending truncation is recorded at the current size of the file. The next grant applies it, and
    a client that had written past that size must write again. No effect on a chunk that was
    deleted, that the file fills, or that has an open tail.
    """

    handle: int


@method(0x0316)
class KeepTail(Change[KeptTail]):
    """Close an open tail with the size and the mtime that its fenced replicas have stated, as
    ``CloseTail`` does."""

    inode: int
    token: int
    size: int = 0
    mtime_ns: int = 0


@method(0x030A)
class DoubtChunks(Request[Done]):
    """Mark chunks as in doubt, because a lost session held write leases on their files. Its writes
    may have arrived in part, or may still be in flight.

    Each chunk gets a new grant, which fences late writes, before a client reads or writes it, and
    caches of the files become invalid. Deleted chunks are ignored.
    """

    handles: list[int]


@method(0x0314)
class AddWriter(Request[Done]):
    """Record that a session may write these chunks. For the writer ``FAULT``, the chunks also
    become in doubt. Deleted chunks are ignored."""

    session: int
    handles: list[int]


@method(0x0315)
class DropWriter(Change[Done]):
    """Delete the records of a writer. If it has ``failed``, also act as DoubtChunks."""

    session: int
    handles: list[int]
    failed: bool


@method(0x030B)
class Upgrade(Request[Done]):
    """Raise the cluster version (`metaserver/upgrade/`). Its rules apply to later entries. A member
    whose release does not know the version exits.

    ``lease_ms``: the session lease that this leader grants; see ``SetSessionLease``.
    """

    version: int
    lease_ms: int = 0


@method(0x030C)
class SetSessionLease(Request[Done]):
    """Record the longest session lease that any leader has granted. A new leader with a different
    configuration learns from it how long sessions that have not reconnected remain valid."""

    lease_ms: int


@method(0x030D)
class SecureCluster(Request[Done]):
    """Store the certificate and key of the cluster's authority, in PEM. No effect if the cluster
    already has an authority."""

    certificate: bytes
    key: bytes


class Joiner(Message):
    """A machine that joins. ``key``: the SHA-256 of its public key. The numbers are random, and are
    used if the token is an invitation."""

    host: str
    key: bytes
    access: int
    metaserver: int
    chunkserver: int


@method(0x030E)
class UseToken(Request[Access]):
    """Redeem the token with this SHA-256. ACCESS_DENIED if no such token is valid.

    ``joiner``: the machine wants to run servers. Then a repetition has the same reply.
    """

    token: bytes
    joiner: Joiner | None = None


@method(0x03C1)
class SetGoal(Request[Done]):
    """Replace the goal."""

    goal: Goal


@method(0x03C2)
class RaiseReplicaCount(Request[Done]):
    """Raise the replica count of the cluster, unless an administrator has chosen one."""

    replicas: int


@method(0x03C0)
class RepeatRevocations(Request[Done]):
    """Revoke the accesses with these numbers, except those of machines with a member. Suspend the
    machines and users whose last change is older than in ``changed``: see ``Keys.changed``."""

    numbers: list[int]
    changed: tuple[tuple[int, int], ...] = ()


@method(0x036C)
class RecordKey(Request[Done]):
    """Store the key or the stage of an identity. During a replacement of the authority, a new key
    must be vouched for, during that replacement, by an administrator or a sponsor: IN_USE."""

    record: KeyRecord
    is_vouched: bool


@method(0x036D)
class BeginReplacement(Request[Done]):
    """Enter PINNING with exactly these keys. Unused tokens are revoked, and metaservers that are
    not among ``members`` are removed from the access records."""

    records: list[KeyRecord]
    members: list[int]
    force: bool


@method(0x036E)
class AdvanceReplacement(Request[Done]):
    """Enter the phase after ``completed``. After PINNING the other fields are the new authority,
    and its signature by the old authority."""

    completed: Phase
    certificate: bytes
    key: bytes
    signature: bytes


@method(0x036F)
class ForceReplacement(Request[Done]):
    """Make the replacement in progress wait only for a majority of the metaservers."""


@method(0x030F)
class CopyOnWrite(Request[Done]):
    """Replace a shared chunk, or an alias, in its file by a writable ``copy`` of its first
    ``length`` bytes. LAYOUT_CHANGED if the chunk has left the file."""

    handle: int
    copy: int
    version: int
    length: int


class RecordChange(Message):
    """A conditional update of a record from ``before`` to ``after``. None: the record is absent."""

    key: bytes
    before: bytes | None
    after: bytes | None


@method(0x0310)
class CorrectRecords(Change[Done]):
    """Correct records that a check has found wrong (``check/``).

    STALE_VERSION, and no effect, if one of the records has changed since the check.
    """

    changes: list[RecordChange]


@method(0x0311)
class Reconnect(Change[Done]):
    """Link an unreachable inode into `lost+found`, in the root of its volume.

    ``directory`` and ``name``: its current entry, in a cycle of directories; 0: none. ``record``:
    the inode as it was checked (STALE_VERSION if it has changed).
    """

    inode: int
    record: bytes
    directory: int
    name: bytes


class UsageChange(Message):
    """The amounts to add to the usage counters of a volume."""

    volume: int
    inodes: int
    stored_bytes: int


@method(0x0312)
class CorrectCounts(Change[Done]):
    """Add corrections to the totals.

    This change is not idempotent. So a leader proposes it only if it has counted everything in its
    current term, and makes no other correction meanwhile.
    """

    inodes: int
    stored_bytes: int
    chunks: int
    mounted_inodes: int
    mounted_bytes: int
    volumes: list[UsageChange]
    in_trash: list[UsageChange] = msgspec.field(default_factory=list)


@method(0x0332)
class CorrectUsage(Change[Done]):
    """Add a correction to the size of a directory or, if ``directory`` is 0, to the usage of an
    owner (volume, kind and id). The amounts are decimal strings, as they may exceed 64 bits.

    Like ``CorrectCounts``, this change is not idempotent.
    """

    directory: int
    amounts: list[str]
    owner: list[int]


@method(0x0313)
class RaiseNumbers(Change[Done]):
    """Raise the next inode number and the next chunk handle to at least these values."""

    next_inode: int
    next_handle: int


@method(0x0318)
class EmptyBin(Request[Done]):
    """Purge an hourly trash directory of cluster version 2. No effect if it is already purged."""

    epoch: int


@method(0x0319)
class PurgeHour(Request[Done]):
    """Purge an hourly directory of a volume's trash. No effect if it is already purged.
    ``only``: purge just these files in it, each given as (trash directory, cookie)."""

    volume: int
    hour: int
    only: tuple[tuple[int, int], ...] = ()


@method(0x0330)
class Migrate(Request[Done]):
    """Convert the next records after an ``Upgrade``. No effect if none are left."""


@method(0x0331)
class PropagateSizes(Request[Done]):
    """Report the changed sizes of some directories to their parents."""


@method(0x0328)
class DrainServers(Request[Done]):
    """Start or stop draining these chunkservers, which moves all their replicas to others."""

    servers: list[int]
    draining: bool


@method(0x0329)
class ForgetServers(Request[Done]):
    """Remove these chunkservers permanently. A server that returns is admitted as a new one."""

    servers: list[int]


@method(0x0358)
class ChooseReplicaCount(Request[Done]):
    """Set the replica count of the volumes that have none of their own."""

    replicas: int


@method(0x0359)
class SetWindows(Request[Done]):
    """Replace all maintenance windows: (server, remaining milliseconds) of each."""

    windows: list[tuple[int, int]]


@method(0x0340)
class ReleaseBudgets(Request[Done]):
    """Release the budgets of a session that has answered their recall."""

    session: int


@method(0x0360)
class NoteBackup(Request[Done]):
    """Record the time of this entry as the time of the last backup, and end the pins before that of
    ``run``; 0: before the newest."""

    run: int = 0


@method(0x0362)
class PinChunks(Change[Done]):
    """Pin the chunks below ``handle_end`` for the backup ``run``. No grant above the version
    ``floor`` is in use."""

    run: int
    handle_end: int = 0
    floor: int = 0


@method(0x0363)
class EndPins(Request[Done]):
    """End the pins up to the one that the entry ``index`` has created."""

    index: int
    warning: int


@method(0x0361)
class EndHold(Request[Done]):
    """Allow the deletion of the replicas that the last recovery has put on hold."""


@method(0x0364)
class NoteGeneration(Request[Done]):
    """Raise the generation of a chunkserver. ``unverified``: it has gone back in time, with so many
    replicas that could not be compared. A dormant group begins to fence."""

    server: int
    generation: int
    unverified: int = 0


@method(0x0380)
class KeepFeed(Request[Done]):
    """Record that a volume has a watcher. Its change feed starts, unless it is running."""

    volume: int
    events_max: int


@method(0x0381)
class TrimFeed(Request[Done]):
    """Delete some of the events from before a cluster time. The feed stops if its last watcher was
    before that time too, or if its volume is gone."""

    volume: int
    before_ns: int


@method(0x03B0)
class JoinMove(Change[Done]):
    """Vote in a move: see ``FreezeVolume`` and ``PrepareVolume``."""

    root: int
    state: VolumeState
    coordinator: referrals.Coordinator
    name: str
    force: bool


@method(0x03B1)
class NoteReport(Change[Done]):
    """Record the state that the source or the target of a move has reported."""

    id: bytes
    is_source: bool
    state: VolumeState


@method(0x03B2)
class FollowMove(Change[Done]):
    """Act on the coordinator's answer to the report of a state."""

    root: int
    id: bytes
    reported: VolumeState
    phase: referrals.Phase


@method(0x03B3)
class RepeatMove(Change[Done]):
    """Make a volume a retained copy, because the state lacks this pair of ``NoteMoves``."""

    subject: int
    index: int


@method(0x03B4)
class ConfirmVolumes(Request[Done]):
    """Let changes continue, because all moves that the recovery has lost are repeated."""


@method(0x03D0)
class ChooseStorageClass(Request[Done]):
    """Replace the storage class of a volume."""

    root: int
    storage_class: StorageClass


@method(0x03D1)
class ChangeLabels(Request[Done]):
    """Set (key, value) labels of a chunkserver. An empty value removes the label."""

    server: int
    changes: list[tuple[str, str]]


@method(0x03D2)
class MarkCold(Request[Done]):
    """Mark those of these chunks as cold that have no writer."""

    handles: list[int]


@method(0x03D3)
class BeginStripe(Request[Done]):
    """Freeze cold chunks as the data of a stripe. ``homes``: a chunkserver for each part."""

    volume: int
    shape: StripeShape
    handles: list[int]
    homes: list[int]


@method(0x03D4)
class SealStripe(Request[Done]):
    """Add the verified ``parity`` chunks at ``version``, and the ``contents`` of all parts."""

    number: int
    parity: list[int]
    version: int
    contents: list[PartContent]


@method(0x03D5)
class MovePart(Request[Done]):
    """Give a part another home, which has a replica."""

    number: int
    index: int
    home: int


@method(0x03D6)
class NoteTrimmed(Request[Done]):
    """Record that each part of a sealed stripe has only one replica left."""

    number: int


@method(0x03D7)
class EndStripe(Request[Done]):
    """Dissolve a stripe in this phase: its live parts have their replicas, and the others are
    deleted."""

    number: int
    phase: StripePhase


INTERNAL_METHODS = frozenset(
    number for number, kind in METHODS.items() if kind.__module__ == __name__
)
"""Changes that a client may not request: all that are defined above."""
