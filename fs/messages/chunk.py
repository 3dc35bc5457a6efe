"""Clients, metaservers and chunkservers about the bytes of chunks.

A write passes along a chain of replicas (chain replication). The client sends it to the primary.
The primary assigns the next serial number, forwards the write to the next server in ``chain`` and
writes the bytes itself, and so on. The acknowledgements return the same way. A replica takes a
write only at its own version, and only with the serial number that follows its last one. The data
flow is that of GFS, section 3.2. A small write that is to be synced has a chain of its own to each
replica, and the serial numbers keep the order there, too. A client that knows the next number may
send it to each replica itself (`client/servers/direct_write.py`).

``capability`` in a request of a client: the one that came with the layout (NO_CAPABILITY).
"""

from .base import Done, Message, Request, method
from .places import ServerPlace


class ChunkData(Message):
    """Payload: the bytes. There are fewer than requested where the chunk ends; the rest are zeros.

    ``lost``: the newest version at which a crash may have lost bytes of this replica. A copy of the
    replica lacks the same bytes.
    """

    version: int
    lost: int = 0


@method(0x0201)
class ReadChunk(Request[ChunkData]):
    """Read bytes of a chunk, checked against their checksums.

    STALE_VERSION: this replica is older than ``version`` (a newer one may answer). NO_CHUNK: it
    does not exist here. BAD_CHECKSUM: the stored bytes are damaged; ask another replica.
    """

    handle: int
    version: int
    offset: int
    length: int
    capability: bytes = b""


class Written(Message):
    """All replicas of the chain have the bytes in the page cache. ``serial`` numbers the write."""

    serial: int


@method(0x0202)
class WriteChunk(Request[Written]):
    """Payload: the bytes for ``offset``, followed by those for more ranges, ``also``: (offset,
    length) of each. ``serial`` 0: to the primary, which assigns the number.

    ``create``: the chunk is new; create it if it does not exist. ``fence`` is the highest fencing
    token of the locks that the session of the writer holds on the file (0: none). FENCED: this
    replica has seen a higher token at this version; the detail ends with that token, behind its
    last colon. At an older version FENCED says, instead of STALE_VERSION, that another client has
    the lock now. By (session, sequence) in the frame header the primary recognises a repetition.
    REPLICA_FAILED names the servers that failed in its detail, as hexadecimal ids behind the last
    colon.

    ``sync``: each replica also does what SyncChunk does, for everything written at this version.
    """

    handle: int
    version: int
    offset: int
    create: bool
    serial: int
    chain: list[ServerPlace]
    fence: int = 0
    sync: bool = False
    also: tuple[tuple[int, int], ...] = ()
    capability: bytes = b""


@method(0x0203)
class SyncChunk(Request[Done]):
    """Sync everything that was written to the chunk on this replica. The client asks each replica.

    ``since`` is the version at which the oldest of the client's bytes were written (0: no check).
    OUT_OF_ORDER: the machine has crashed since then and may have lost some of them. NFSv3 has the
    write verifier for this purpose (RFC 1813, section 3.3.21).
    """

    handle: int
    version: int
    since: int = 0
    capability: bytes = b""


class Cloned(Message):
    """``digest`` is equal on all servers whose clones have equal bytes. They may differ when the
    source was written to meanwhile; then the clone cannot be used."""

    digest: int


@method(0x0204)
class CloneChunk(Request[Cloned]):
    """Make the new chunk ``handle`` from the first ``length`` bytes of another one
    (copy_file_range(2)).

    The bytes come from the disk of this server if it is one of ``sources``, otherwise from another
    source. An existing chunk ``handle`` at ``version`` is replaced. The clone is on stable storage
    when this returns. Never send it twice at one version: a late one would undo later writes.
    NO_CHUNK and BAD_CHECKSUM are about the source. STALE_VERSION: the source is outdated,
    ``handle`` has another version, or a snapshot was made since the grant.
    """

    handle: int
    version: int
    source_handle: int
    source_version: int
    length: int
    sources: list[ServerPlace]
    capability: bytes = b""
    source_capability: bytes = b""


class ChunkFile(Message):
    """Payload: the checksums of the blocks, 8 bytes each in the byte order of the machine; 0: it is
    a hole (`fs/chunk_blocks.py`). The bytes of the chunk begin at ``start`` in the file."""

    path: str
    start: int
    length: int


@method(0x0205)
class LocateChunk(Request[ChunkFile]):
    """Ask a chunkserver on this machine where the file of a chunk is, to read it without the
    server, as HDFS's short-circuit local reads do.

    The answer holds until somebody writes to the chunk. Blocks with bytes that are only in the
    journal at the moment do not match their checksums: they are read from the server.
    """

    handle: int
    version: int
    capability: bytes = b""


class BlockSums(Message):
    """Payload: the checksums of the blocks, as for ChunkFile. ``lost``: as in ChunkData."""

    length: int
    lost: int


@method(0x0206)
class GetBlockSums(Request[BlockSums]):
    """A chunkserver that has fetched a chunk while it was written (FetchAhead) asks what has
    changed since. Nobody may write it at ``version``. NO_CHUNK; STALE_VERSION when this replica has
    another version."""

    handle: int
    version: int


@method(0x0B00)
class GetFingerprints(Request[Done]):
    """Cut a range of a chunk into segments by their content. Payload of the reply: the length and
    the fingerprint of each (`fs/fingerprints.py`). The last one ends with the range or the chunk.

    Errors as for ReadChunk. NOT_SUPPORTED: the server lacks the library that cuts.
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
    """Ask where a chunk has holes. Errors as for ReadChunk."""

    handle: int
    version: int
    capability: bytes = b""


class ChunkSource(Message):
    """A chunk that is read, at this version or a newer one."""

    handle: int
    version: int
    replicas: list[ServerPlace]
    capability: bytes


class ChunkPart(Message):
    """``length`` bytes at ``offset`` of a new chunk are at ``source_offset`` of the source with the
    index ``source``."""

    offset: int
    length: int
    source: int
    source_offset: int


@method(0x0B02)
class AssembleChunk(Request[Done]):
    """Make the new chunk ``handle`` from ``parts`` of other chunks, in ascending order, with holes
    between them. Otherwise as CloneChunk; never send it twice at one version.

    ``digest``: XXH3-128 with ``seed`` of the bytes of all parts. LAYOUT_CHANGED: the sources have
    other bytes, and no chunk was made.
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
    """Store a new version of a chunk, durably: this is the write grant.

    With ``cut`` (otherwise -1) the chunk is also truncated there. STALE_VERSION: this replica is
    older than ``version_min`` or newer than ``version``. NO_CHUNK: it does not exist.
    """

    handle: int
    version_min: int
    version: int
    cut: int


@method(0x0221)
class DeleteChunks(Request[Done]):
    """Delete these chunks, which are garbage or stale, up to the given version."""

    chunks: list[tuple[int, int]]  # handle, version_max


@method(0x0222)
class CopyChunk(Request[Done]):
    """Copy a chunk at ``version`` from one of the sources (re-replication). An older replica stays
    until the copy is complete."""

    handle: int
    version: int
    sources: list[ServerPlace]


@method(0x0226)
class FetchAhead(Request[Done]):
    """Fetch a chunk from one of the sources, no faster than ``bytes_per_s``, while it may be
    written. A CopyChunk that follows soon fetches only what has changed since."""

    handle: int
    sources: list[ServerPlace]
    bytes_per_s: int


class ChunkDigest(Message):
    """Equal for equal bytes; almost never equal for different ones."""

    digest: int


@method(0x0223)
class DigestChunk(Request[ChunkDigest]):
    """A checksum of the bytes of a chunk, which nobody may write meanwhile. NO_CHUNK; STALE_VERSION
    when this replica is older than ``version``."""

    handle: int
    version: int


class Keys(Message):
    """The keys of valid capabilities, the newest first. ``servers``: the ids of servers on other
    machines."""

    keys: list[bytes]
    servers: list[int]


@method(0x0224)
class SetKeys(Request[Done]):
    """From now on only these count. Capabilities of the ``retired`` keys, which are from before a
    snapshot, allow no write."""

    keys: Keys
    retired: tuple[bytes, ...] = ()


class ChunksRead(Message):
    """What was read: ``chunks`` of them, the last one ``after``, and so many bytes of the
    ``stored_bytes`` of this server.

    ``damaged``: (handle, version, offset) of each block that does not match its checksum; the
    offset of a damaged header is negative. ``unread``: (handle, reason) of chunks that could not be
    read. ``is_over``: there are no chunks behind these.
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
    """Read chunks with handles above ``after``, in order, and check every byte; for about a second.
    Damage is reported as always. ``only``: none but these, if there are any."""

    after: int
    only: tuple[int, ...] = ()


# --- chunkserver to metaserver -----------------------------------------------------------------


@method(0x0230)
class SetWriteFloor(Request[Done]):
    """Take no more writes to chunks at this version or an older one: see
    `chunkserver/write_floor.py`."""

    version: int


class Registered(Message):
    """The leader of ``term`` has registered this chunkserver, and may send requests to it.
    ``floor``: see SetWriteFloor. ``retired``: see SetKeys."""

    heartbeat_ms: int
    term: int
    keys: Keys | None = None
    floor: int = 0
    retired: tuple[bytes, ...] = ()


@method(0x0240)
class Register(Request[Registered]):
    """A chunkserver has started. ReportChunks about its chunks follow. ``labels``: see
    `fs/labels.py`."""

    place: ServerPlace
    pid: int
    total_bytes: int
    free_bytes: int
    labels: tuple[str, ...] = ()


class ChunkReport(Message):
    """One replica. Not ``clean``: the machine crashed while it had unsynced writes."""

    handle: int
    version: int
    clean: bool


@method(0x0241)
class ReportChunks(Request[Done]):
    """A part of the list of all chunks on the server; ``last``: the list is complete."""

    chunks: list[ChunkReport]
    last: bool


@method(0x0242)
class Heartbeat(Request[Done]):
    """The server is alive, and has this much space. ``wall_ns``: its time of day; 0: not sent."""

    total_bytes: int
    free_bytes: int
    wall_ns: int = 0


@method(0x0243)
class ReportBad(Request[Done]):
    """The block at ``offset`` of this replica is damaged, and those that begin at ``others``. A
    read or the scrub found them. All are in one message, as the replica is replaced soon."""

    handle: int
    version: int
    offset: int
    others: tuple[int, ...] = ()
