"""Entries of the replicated log, and the changes that only the leader proposes."""

import msgspec

from ...fs.codec import pack
from ...fs.messages.access import Access
from ...fs.messages.authority import KeyRecord, Phase
from ...fs.messages.base import Done, Message, Request, as_sent, method
from ...fs.messages.meta import Change, SessionOpened
from ...fs.messages.raft import Configuration


class Entry(Message):
    """One entry of the log: a request, and what the leader decided about it.

    ``index`` counts up by one from 1. ``time_ns`` is the cluster's time, which never goes back from
    one entry to the next, ``wall_ns`` the time of day (both since 1970; 0: they are one).
    ``method`` and ``fields`` are a Change of ``fs/messages/meta`` or one of the requests below;
    ``payload`` the bytes that came with it. A client's change carries the (session, slot, sequence)
    of its frame; the leader's own have session 0.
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
        """The entry as the log has it. A release without ``wall_ns`` reads only entries without
        it."""
        return pack(as_sent(self))


class HandlesReserved(Message):
    """The leader that asked may give out the handles ``first`` to ``first + count - 1``."""

    first: int
    count: int


@method(0x0300)
class FormatCluster(Request[Done]):
    """The first change of a cluster: its id, its default number of copies, its root.

    EXISTS when the cluster has another id already; a repetition changes nothing.
    """

    cluster: str
    replicas: int
    root_mode: int
    root_uid: int
    root_gid: int


@method(0x0301)
class Noop(Request[Done]):
    """A new leader's first entry: it commits what earlier terms left (Raft thesis 3.6.2)."""


@method(0x0302)
class StartSession(Request[SessionOpened]):
    """Begin a session, whose id is this entry's index. If one with this nonce lives, it is the
    answer."""

    nonce: bytes
    host: str
    pid: int
    leases: bool = False


@method(0x0303)
class EndSession(Request[Done]):
    """Delete a session and its slots. Nothing happens when it has ended already."""

    session: int
    expired: bool


@method(0x0304)
class Reap(Request[Done]):
    """Delete orphans that no session has open, with their contents. Other inodes are left alone."""

    inodes: list[int]


@method(0x0305)
class ReserveHandles(Request[HandlesReserved]):
    """Raise the mark below which chunk handles may be in use."""

    count: int


@method(0x0306)
class GrantChunk(Request[Done]):
    """Every reachable replica took ``version``, and removed its bytes from ``cut`` on (-1: none).

    The chunk's pending cut is cleared only if this carried it out. A truncation that was logged
    meanwhile leaves a lower cut, and the leader must grant once more before it answers with a
    layout (see ``State.chunk`` after this was applied). NO_CHUNK when the chunk is gone,
    STALE_VERSION when its version is as high already.
    """

    handle: int
    version: int
    cut: int


@method(0x0307)
class AdmitServer(Request[Done]):
    """Admit a server to the cluster, with these addresses."""

    server: int
    role: str
    host: str
    addresses: list[str]


@method(0x0308)
class SetMembers(Request[Done]):
    """The group has a new configuration: a record of Kind.MEMBERS, as the state sees it."""

    configuration: Configuration


@method(0x0309)
class CutTail(Request[Done]):
    """Remove the bytes in a chunk behind the end of its file, which no client committed.

    As for a truncation, a cut is noted at the present size of the file. The next grant carries it
    out, and a client that wrote there before must write again. Nothing happens to a chunk that is
    gone, or that the file fills.
    """

    handle: int


@method(0x030A)
class DoubtChunks(Request[Done]):
    """Mark chunks suspect whose files a lost session held exclusively. Its writes may have arrived
    in part, or still be on their way.

    Each of them gets a new grant, which shuts late writes out, before a client reads or writes it,
    and caches of their files become invalid. Chunks that are gone are ignored.
    """

    handles: list[int]


@method(0x030B)
class RaiseVersion(Request[Done]):
    """All members know the rules of this version. Later entries are applied by them.

    ``lease_ms``: the lease that this leader gives to sessions, see ``SetSessionLease``.
    """

    version: int
    lease_ms: int = 0


@method(0x030C)
class SetSessionLease(Request[Done]):
    """The longest lease that any session has from any leader. So a new leader with another
    configuration knows how long sessions that have not returned yet may trust theirs."""

    lease_ms: int


@method(0x030D)
class SecureCluster(Request[Done]):
    """The cluster has an authority, whose certificate and key are in PEM. Nothing happens when it
    has one already."""

    certificate: bytes
    key: bytes


@method(0x030E)
class UseToken(Request[Access]):
    """A machine has shown the secret with this SHA-256. ACCESS_DENIED: none has it, or no more."""

    token: bytes


@method(0x036C)
class RecordKey(Request[Done]):
    """Store the key or the stage of an identity. During a replacement of the authority, a new key
    must be vouched for, during that replacement, by an administrator or a sponsor: IN_USE."""

    record: KeyRecord
    is_vouched: bool


@method(0x036D)
class BeginReplacement(Request[Done]):
    """Enter PINNING with exactly these keys. Unused tokens are revoked, and machines lose their
    metaservers that are not among ``members``."""

    records: list[KeyRecord]
    members: list[int]
    force: bool


@method(0x036E)
class AdvanceReplacement(Request[Done]):
    """Enter the phase after ``completed``. After PINNING the other fields are the new authority,
    and the old one's signature of it."""

    completed: Phase
    certificate: bytes
    key: bytes
    signature: bytes


@method(0x036F)
class ForceReplacement(Request[Done]):
    """The replacement in progress waits only for a majority of the metaservers."""


@method(0x030F)
class CopyOnWrite(Request[Done]):
    """A file gets a ``copy`` of a chunk that snapshots have, with its first ``length`` bytes, so
    that it can be written. LAYOUT_CHANGED when the file does not have the chunk any more."""

    handle: int
    copy: int
    version: int
    length: int


class RecordChange(Message):
    """A record of the state that is to be ``after``, if it is ``before``. None: there is none."""

    key: bytes
    before: bytes | None
    after: bytes | None


@method(0x0310)
class CorrectRecords(Change[Done]):
    """Correct records that a check has found wrong (``check/``).

    STALE_VERSION, and nothing is changed, when one of them is not as it was when it was checked.
    """

    changes: list[RecordChange]


@method(0x0311)
class Reconnect(Change[Done]):
    """Give an inode that cannot be reached a name in `lost+found`, in the root of its volume.

    ``directory`` and ``name``: the name that it has, in a ring of directories; 0: none.
    ``record``: the inode as it was when it was checked (STALE_VERSION).
    """

    inode: int
    record: bytes
    directory: int
    name: bytes


class UsageChange(Message):
    """What is missing in the counted usage of a volume."""

    volume: int
    inodes: int
    stored_bytes: int


@method(0x0312)
class CorrectCounts(Change[Done]):
    """Add what is missing in the totals.

    It must happen once. So only a leader proposes it that has counted everything in this term, and
    corrects nothing else meanwhile.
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
    """Add what is missing in the size of a directory or, without one (0), in the usage of an owner:
    volume, kind and id. The amounts are in decimal, as they may exceed 64 bits.

    It must happen once, like ``CorrectCounts``.
    """

    directory: int
    amounts: list[str]
    owner: list[int]


@method(0x0313)
class RaiseNumbers(Change[Done]):
    """The next inode and the next chunk get at least these numbers."""

    next_inode: int
    next_handle: int


@method(0x0318)
class EmptyBin(Request[Done]):
    """Delete what is in a bin of the trash. Nothing happens when that was done."""

    epoch: int


@method(0x0319)
class PurgeHour(Request[Done]):
    """Delete an hour of a volume's trash. Nothing happens when it is gone."""

    volume: int
    hour: int


@method(0x0330)
class Migrate(Request[Done]):
    """Continue the migration to cluster version 3. Nothing happens when it is complete."""


@method(0x0331)
class PropagateSizes(Request[Done]):
    """Report the changed sizes of some directories to their parents."""


@method(0x0328)
class DrainServers(Request[Done]):
    """All replicas of these chunkservers are to be moved to others, or need not be."""

    servers: list[int]
    draining: bool


@method(0x0329)
class ForgetServers(Request[Done]):
    """These chunkservers are gone for good. One that comes back is admitted as a new one."""

    servers: list[int]


@method(0x0358)
class ChooseReplicaCount(Request[Done]):
    """An administrator sets the replica count of the volumes that have none of their own."""

    replicas: int


@method(0x0359)
class SetWindows(Request[Done]):
    """Replace all maintenance windows: (server, remaining milliseconds) of each."""

    windows: list[tuple[int, int]]


@method(0x0340)
class ReleaseBudgets(Request[Done]):
    """A session has answered the recall of its budgets."""

    session: int


@method(0x0360)
class NoteBackup(Request[Done]):
    """The last backup was made at the time of this entry."""


@method(0x0361)
class EndHold(Request[Done]):
    """The replicas that the last recovery has held may be deleted."""


INTERNAL_METHODS = frozenset(
    request.METHOD
    for request in (
        FormatCluster,
        Noop,
        StartSession,
        EndSession,
        Reap,
        ReserveHandles,
        GrantChunk,
        AdmitServer,
        SetMembers,
        CutTail,
        DoubtChunks,
        RaiseVersion,
        SetSessionLease,
        SecureCluster,
        UseToken,
        RecordKey,
        BeginReplacement,
        AdvanceReplacement,
        ForceReplacement,
        CopyOnWrite,
        EmptyBin,
        PurgeHour,
        Migrate,
        PropagateSizes,
        CorrectRecords,
        Reconnect,
        CorrectCounts,
        CorrectUsage,
        RaiseNumbers,
        NoteBackup,
        EndHold,
        DrainServers,
        ForgetServers,
        ChooseReplicaCount,
        SetWindows,
        ReleaseBudgets,
    )
)
"""Changes that a client may not request."""
