"""Messages about chunk data, between clients, metaservers and chunkservers.

A write passes along a chain of replicas (chain replication). The client sends it to the primary,
which assigns the next serial number, forwards the write to the next server in ``chain``, and writes
the data itself; each server does likewise. Acknowledgements return along the chain. A replica
accepts a write only at its own version, and only with the next serial number. The data flow is that
of GFS, section 3.2. A small synchronous write is sent to each replica separately, and the serial
numbers still order it. A client that knows the next number may send the write to each replica
itself (`client/servers/direct_write.py`).

``capability`` in a client's request is the capability from the layout. An invalid capability fails
with NO_CAPABILITY.
"""

from typing import NamedTuple

from ..errors import Code
from .base import Done, Embedded, Message, Request, method
from .disks import ScrubStatus
from .health import InternalErrors
from .locations import ServerAddress


class ChunkData(Message):
    """Payload: the data. It is short where the chunk ends; the rest reads as zeros.

    ``lost``: the newest version at which a crash may have lost data of this replica. A copy of the
    replica lacks the same data.
    """

    version: int
    lost: int = 0
    is_decoded: bool = False
    """The server has no replica, and has computed the data from parity."""


@method(0x0201)
class ReadChunk(Request[ChunkData]):
    """Read data of a chunk, verified against its checksums.

    STALE_VERSION: the replica is older than ``version`` (a newer replica may answer). NO_CHUNK: the
    server has no replica. BAD_CHECKSUM: the stored data is damaged; read another replica.
    UNAVAILABLE: the replica is not clean (``ChunkReport``); request a new layout.
    """

    handle: int
    version: int
    offset: int
    length: int
    capability: bytes = b""


class Written(Message):
    """All replicas of the chain have the data in the page cache. ``serial`` numbers the write."""

    serial: int


class SyncedEnd(NamedTuple):
    """The first ``length`` bytes of a chunk are the synced end of its file, which was last written
    at ``mtime_ns``. ``token`` names the open tail under which the writer has stated that
    (`docs/design/synced-appends.md`). Of two ends, the greater tuple is the later one."""

    token: int
    length: int
    mtime_ns: int


@method(0x0202)
class WriteChunk(Request[Written]):
    """Write to a chunk. Payload: the data for ``offset``, then the data for each (offset, length)
    in ``also``. ``serial`` is 0 in a request to the primary, which assigns the number.

    ``create``: create the chunk if it does not exist. ``sync``: each replica also syncs all writes
    at this version, as for SyncChunk. ``fence``: the highest fencing token of the locks that the
    writer's session holds on the file, or 0. The primary recognises a retransmission by the
    (session, sequence) in the frame header.

    FENCED: the replica has seen a higher token at this version (``ErrorData.token``). At an older
    version, FENCED replaces STALE_VERSION if another client holds the lock. REPLICA_FAILED names
    the ``ErrorData.failed_servers``.
    """

    handle: int
    version: int
    offset: int
    create: bool
    serial: int
    chain: list[ServerAddress]
    fence: int = 0
    sync: bool = False
    also: tuple[tuple[int, int], ...] = ()
    capability: bytes = b""
    identity: int = 0
    """Unless 0, each replica retains a receipt, and refuses reads of the data (OUT_OF_ORDER) until
    the rest of the chain has it."""
    end: SyncedEnd | None = None
    """Only with ``sync``. Each replica stores the end durably before it replies, but never before
    the data is durable, and only while the chunk still has ``version``."""


class Receipt(NamedTuple):
    """A replica has applied the write with this ``identity``. If ``in_doubt``, the replica may
    have none, some or all of the data."""

    version: int
    serial: int
    session: int
    identity: int
    in_doubt: bool = False


class ChunkReceipts(Message):
    """The last receipt of each session, except those whose data a power loss may have taken."""

    receipts: list[Receipt]


@method(0x0207)
class GetReceipts(Request[ChunkReceipts]):
    """Request the receipts of a replica, even of a deleted one. ``session`` 0: of all sessions."""

    handle: int
    session: int = 0
    capability: bytes = b""


@method(0x0203)
class SyncChunk(Request[Done]):
    """Sync all writes to the chunk on one replica. The client sends the request to each replica.

    ``since``: the version of the client's oldest unsynced write (0: no check). OUT_OF_ORDER: the
    machine has crashed since then, and may have lost writes. NFSv3 uses the write verifier for this
    purpose (RFC 1813, section 3.3.21).
    """

    handle: int
    version: int
    since: int = 0
    capability: bytes = b""


class Cloned(Message):
    """``digest`` is equal on all servers whose clones have equal data. Digests can differ if the
    source was written meanwhile, and the clone is then unusable."""

    digest: int


@method(0x0204)
class CloneChunk(Request[Cloned]):
    """Create the chunk ``handle`` from the first ``length`` bytes of another (copy_file_range(2)).

    The server reads its local replica if it is among ``sources``, and otherwise another source. An
    existing chunk ``handle`` at ``version`` is replaced. The clone is durable before the reply.
    Never send the request twice at one version: a late duplicate would undo later writes.

    NO_CHUNK and BAD_CHECKSUM refer to the source. STALE_VERSION: the source is outdated, ``handle``
    has another version, or a snapshot was created since the grant.
    """

    handle: int
    version: int
    source_handle: int
    source_version: int
    length: int
    sources: list[ServerAddress]
    capability: bytes = b""
    source_capability: bytes = b""


class ChunkFile(Message):
    """The file of a replica, in which the data begins at ``start``. Payload: the block checksums, 8
    bytes each in native byte order, with 0 for a hole (`fs/chunk_blocks.py`)."""

    path: str
    start: int
    length: int


@method(0x0205)
class LocateChunk(Request[ChunkFile]):
    """Request the path of a replica from a chunkserver on the same machine, in order to read the
    file directly, like the short-circuit local reads of HDFS. A client with a disk cache sends it
    to any replica, for the checksums.

    The reply is valid until the chunk is written. A block whose data is still only in the journal
    does not match its checksum, and must be read through the server.
    """

    handle: int
    version: int
    capability: bytes = b""


class BlockSums(Message):
    """Payload: the checksums of the blocks, as for ChunkFile. ``lost``: as in ChunkData."""

    length: int
    lost: int
    end: SyncedEnd | None = None


@method(0x0206)
class GetBlockSums(Request[BlockSums]):
    """Request the block checksums, from which a chunkserver finds the changes since its FetchAhead.
    The chunk must not be writable at ``version``. NO_CHUNK; STALE_VERSION: the replica has another
    version."""

    handle: int
    version: int


class ReplicaFacts(Message):
    """What a copy needs of a replica besides its data."""

    length: int
    end: SyncedEnd | None
    receipts: list[Receipt]


@method(0x0208)
class DescribeReplica(Request[ReplicaFacts]):
    """The first request of a copy, to each of its sources. Errors as for GetBlockSums."""

    handle: int
    version: int


class PartOutcome(Message):
    """The fields of the reply to one part of a Together, or its error."""

    fields: list[object]
    error: Code | None = None
    detail: str = ""


class PartOutcomes(Message):
    """The outcomes of a Together, in the order of its parts."""

    outcomes: list[PartOutcome]


@method(0x0209)
class Together(Request[PartOutcomes]):
    """Execute independent requests concurrently: DescribeReplica, or SetVersion and CopyChunk from
    the leader. A part that has not ended after ``wait_ms`` is reported as TIMED_OUT."""

    parts: list[Embedded]
    wait_ms: int


@method(0x0B00)
class GetFingerprints(Request[Done]):
    """Split a range of a chunk into content-defined segments. Payload of the reply: the length and
    fingerprint of each (`fs/fingerprints.py`). The last segment ends with the range or the chunk.

    Errors as for ReadChunk. NOT_SUPPORTED: the server lacks pyfastcdc.
    """

    handle: int
    version: int
    offset: int
    length: int
    seed: int
    capability: bytes = b""


class ChunkRanges(Message):
    """The ranges (start, end) of a chunk that are stored, in whole blocks; the rest are zeros."""

    ranges: list[tuple[int, int]]


@method(0x0B01)
class GetChunkRanges(Request[ChunkRanges]):
    """Request the ranges of a chunk that are not holes. Errors as for ReadChunk."""

    handle: int
    version: int
    capability: bytes = b""


class ChunkSource(Message):
    """A source chunk for AssembleChunk, which is read at this version or a newer one."""

    handle: int
    version: int
    replicas: list[ServerAddress]
    capability: bytes


class ChunkPart(Message):
    """One range of an assembled chunk: ``length`` bytes at ``offset``, copied from
    ``source_offset`` of the source with the index ``source``."""

    offset: int
    length: int
    source: int
    source_offset: int


@method(0x0B02)
class AssembleChunk(Request[Done]):
    """Create the chunk ``handle`` from ``parts`` of other chunks, in ascending order, with holes
    between them. Otherwise like CloneChunk; never send it twice at one version.

    ``digest``: the XXH3-128, with ``seed``, of the data of all parts. LAYOUT_CHANGED: the sources
    have other data, and no chunk was created.
    """

    handle: int
    version: int
    sources: list[ChunkSource]
    parts: list[ChunkPart]
    seed: int
    digest: bytes
    capability: bytes = b""


# --- metaserver to chunkserver -----------------------------------------------------------------


@method(0x0220)
class SetVersion(Request[Done]):
    """Store a new version of a chunk durably. This is the write grant.

    Unless ``cut`` is -1, the chunk is also truncated at that offset. STALE_VERSION: the replica is
    older than ``version_min`` or newer than ``version``. NO_CHUNK: it does not exist.
    """

    handle: int
    version_min: int
    version: int
    cut: int
    only_if_clean: bool = False
    """OUT_OF_ORDER if the replica is not clean. A new version makes it clean."""


VERSION_MAX = (1 << 63) - 1
"""The highest version of a chunk."""


@method(0x0221)
class DeleteChunks(Request[Done]):
    """Delete these chunks, which are garbage or stale, up to the given version."""

    chunks: list[tuple[int, int]]  # handle, version_max


@method(0x0222)
class CopyChunk(Request[Done]):
    """Copy a chunk at ``version`` from one of the sources (re-replication). An older replica stays
    until the copy is complete. ``uses_room``: see KeepRoom."""

    handle: int
    version: int
    sources: list[ServerAddress]
    uses_room: bool = False


@method(0x0226)
class FetchAhead(Request[Done]):
    """Prefetch a chunk from one of the sources, at up to ``bytes_per_s``, while it stays writable.
    A CopyChunk that follows soon fetches only the blocks that have changed since."""

    handle: int
    sources: list[ServerAddress]
    bytes_per_s: int


class ChunkDigest(Message):
    """A checksum of a chunk: equal for equal data, and almost never equal for different data."""

    digest: int
    newest_write: tuple[int, int] = (0, 0)
    """The version and the serial number of the newest receipt."""


@method(0x0223)
class DigestChunk(Request[ChunkDigest]):
    """Request a checksum of a chunk's data, which must not be written meanwhile. NO_CHUNK;
    STALE_VERSION: the replica is older than ``version``."""

    handle: int
    version: int


class ChunkEnd(Message):
    """The latest synced end of a replica; None if it has none."""

    end: SyncedEnd | None


@method(0x0229)
class GetSyncedEnd(Request[ChunkEnd]):
    """Sync a replica, and request its synced end. A copy of a replica has the same end, and a
    truncation below the end removes it. NO_CHUNK; STALE_VERSION: the replica is older than
    ``version``."""

    handle: int
    version: int


class Origin(Message):
    """A chunk has had no write grant after version ``written``, up to ``version``."""

    version: int
    written: int


@method(0x0227)
class NoteOrigin(Request[Done]):
    """Store that a version only served to copy the chunk. After the restore of a metadata backup,
    no metaserver knows that."""

    handle: int
    origin: Origin


@method(0x0228)
class GetOrigin(Request[Origin]):
    """Request the origin that a replica has stored last."""

    handle: int


class Keys(Message):
    """The keys of valid capabilities, the newest first. ``servers``: the ids of servers on other
    machines. ``revoked``: the numbers of revoked accesses. ``changed``: the log index of the last
    change of each machine, by number, and of each user, by negated id. The chunkserver stores
    both."""

    keys: list[bytes]
    servers: list[int]
    revoked: tuple[int, ...] = ()
    changed: tuple[tuple[int, int], ...] = ()


@method(0x0224)
class SetKeys(Request[Done]):
    """Replace the capability keys. Capabilities under the ``retired`` keys, which predate a
    snapshot, allow no writes."""

    keys: Keys
    retired: tuple[bytes, ...] = ()


class ChunksRead(Message):
    """One batch of ReadAll: ``chunks`` replicas were read, up to handle ``after``. They hold
    ``read_bytes`` of the server's ``stored_bytes``.

    ``damaged``: (handle, version, offset) of each block that does not match its checksum; the
    offset of a damaged header is negative. ``unread``: (handle, reason) of each unreadable chunk.
    ``is_over``: no chunks follow.
    """

    after: int
    chunks: int
    read_bytes: int
    stored_bytes: int
    damaged: list[tuple[int, int, int]]
    unread: list[tuple[int, str]]
    is_over: bool


@method(0x0225)
class ReadAll(Request[ChunksRead]):
    """Read and verify the chunks with handles above ``after``, in order, for about a second. Damage
    is also reported through ReportBad. ``only``, unless empty, selects the chunks."""

    after: int
    only: tuple[int, ...] = ()


# --- chunkserver to metaserver -----------------------------------------------------------------


@method(0x0230)
class SetWriteFloor(Request[Done]):
    """Refuse all writes at or below this chunk version: see `chunkserver/fences.py`."""

    version: int


@method(0x0232)
class SyncAllChunks(Request[Done]):
    """Sync all earlier writes to all chunks: see `metaserver/chunks/snapshot_sync.py`."""


@method(0x0233)
class NoteMoves(Request[Done]):
    """Store pairs of a subject and the log index of its last move. The subject is the root of a
    volume that has left the cluster, or the negated root of one that has arrived."""

    moves: tuple[tuple[int, int], ...]


@method(0x0231)
class Echo(Request[Done]):
    """Return the payload, which shows that the network carries large packets in both directions."""


class Registered(Message):
    """The leader of ``term`` has registered this chunkserver, and may send requests to it.
    ``floor``: see SetWriteFloor. ``retired``: see SetKeys."""

    heartbeat_ms: int
    term: int
    keys: Keys | None = None
    floor: int = 0
    retired: tuple[bytes, ...] = ()
    later_generation: int = 0
    """Unless 0, the server is *not* registered, because it has had this generation before."""
    moves: tuple[tuple[int, int], ...] = ()
    """As in ``NoteMoves``."""


@method(0x0240)
class Register(Request[Registered]):
    """Register a chunkserver with the leader. ReportChunks requests follow. ``labels``: see
    `fs/labels.py`."""

    place: ServerAddress
    pid: int
    total_bytes: int
    free_bytes: int
    labels: tuple[str, ...] = ()
    generation: int | None = None
    """See `chunkserver/generation.py`. None: the leader checks none."""
    release: str = ""
    """That of the sender (`fs/releases.py`)."""
    revoked: tuple[int, ...] = ()
    """The stored numbers of ``Keys.revoked``."""
    file_systems: str = ""
    """Equal for chunkservers whose disks are on the same file systems, and which therefore report
    the same space. Empty if the space is the server's own."""
    can_code: bool = False
    """Whether the server has pyeclib, which stripes need."""
    logged: int = 0
    """The last ``Heard.logged``."""
    changed: tuple[tuple[int, int], ...] = ()
    """The stored pairs of ``Keys.changed``."""
    moves: tuple[tuple[int, int], ...] = ()
    """The stored pairs of ``NoteMoves``."""


class ChunkReport(Message):
    """One replica. Not ``clean``: it may have lost unsynced writes, as in a power loss, and serves
    nothing until it gets a new version."""

    handle: int
    version: int
    clean: bool
    all_synced: bool = False
    """Of a replica that is not clean: none of the writes that it may have lost was acknowledged."""


@method(0x0241)
class ReportChunks(Request[Done]):
    """A part of the list of all chunks on the server; ``last``: the list is complete."""

    chunks: list[ChunkReport]
    last: bool


class Heard(Message):
    """``logged``: the leader's term and the logged generation of the chunkserver, in the form of a
    chunk version; 0: none is logged."""

    logged: int = 0


@method(0x0242)
class Heartbeat(Request[Heard]):
    """Report that the server is alive, and its space. ``wall_ns``: its wall clock; 0: not sent."""

    total_bytes: int
    free_bytes: int
    wall_ns: int = 0
    internal_errors: InternalErrors | None = None
    generation: int = 0
    lacks_inodes: bool = False
    """Whether a lack of inodes leaves no disk for new replicas."""
    unindexed_chunks: int = 0
    """How many chunks the report still lacks, because their headers must be read first."""
    scrubs: tuple[ScrubStatus, ...] = ()
    file_systems: str = ""
    """See ``Register``."""


@method(0x0243)
class ReportBad(Request[Done]):
    """Report the damaged blocks, at ``offset`` and ``others``, that a read or the scrub found in a
    replica. One message lists them all, because the replica is replaced soon afterwards."""

    handle: int
    version: int
    offset: int
    others: tuple[int, ...] = ()


class ReplicaDigest(Message):
    """``digest``: as in ChunkDigest; None if the replica cannot be read."""

    handle: int
    version: int
    digest: int | None


class ReplicasVerified(Message):
    """``postponed``: the handles to send again. ``alone``: how many have no other replica."""

    postponed: list[int]
    alone: int


@method(0x0244)
class VerifyReplicas(Request[ReplicasVerified]):
    """Compare some of the ``remaining`` replicas of a server that has gone back in time with the
    current ones. Those that differ become stale.

    With ``owner``, a registered server asks for a disk of that chunkserver, which is about to enter
    service. IN_USE: the comparison needs a chunkserver or a disk that is down.
    """

    replicas: list[ReplicaDigest]
    remaining: int
    owner: int = 0


@method(0x0245)
class EndVerification(Request[Done]):
    """Report that all replicas are verified, except for a number that have no other replica."""

    unverified: int


@method(0x0246)
class ReportLaterTerm(Request[Done]):
    """Tell a leader why this chunkserver does not register: it has done so in a later ``term``."""

    term: int
