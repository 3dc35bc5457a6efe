"""The takeover record: what the kernel and the servers believe a client process to hold. Does no
I/O.

Each stateful part of the client has a method ``export`` that returns its part of the record, and a
method ``inherit`` that restores it in the successor. ``inherit`` changes only memory, because the
predecessor may still resume. `docs/design/takeover.md` describes the procedure.

The predecessor may be of an earlier release, from 0.8 on. So the record is a stored format: a new
field needs a default, and a release that changes a message in it must still read the old form.
"""

from msgspec import Struct

from ..fs.attributes import Attributes
from ..fs.messages.feed import Event
from ..fs.messages.locations import ChunkLocation
from ..fs.messages.locks import SetLock
from ..fs.messages.own_access import OwnAccess
from ..fs.messages.referrals import Contact, Location
from .ids.id_map import UNMAPPED, IdMap

Ranges = list[tuple[int, int]]
"""Byte ranges, each with its start and its end."""
Sent = list[tuple[int, bytes, int]]
"""Directory, name and inode of entries; or an inode, an empty name and 0 for attributes."""


# --- the session


class SessionRecord(Struct):
    """A session. ``sequences`` has the last sequence number of each slot."""

    id: int
    sequences: list[int]
    is_over: bool
    keepalive_ms: int


class LinkRecord(Struct):
    """The relation to the metaservers. ``session`` is None if there is none, or if it has expired.
    ``latest_session`` is the id of the last one."""

    cluster: str
    history: int | None
    latest_session: int
    session: SessionRecord | None
    skew_ns: int = 0
    """See ``LeaderClock``."""
    access: OwnAccess | None = None


class HolderRecord(Struct, array_like=True):
    """The locks of one owner on one file. ``handles``: the open files that end them."""

    inode: int
    kind: int
    owner: int
    token: int
    exclusive: Ranges
    shared: Ranges
    handles: list[int]


class WaitRecord(Struct):
    """A lock request that has a place, its ``ticket``, in the queue of the servers."""

    request: SetLock
    handle: int
    session: int
    ticket: int


class LocksRecord(Struct):
    """The locks of a session: as applications hold them, and as the servers know them. ``pids`` has
    the process of each of the ``known`` holders."""

    session: int
    held: list[HolderRecord]
    known: list[HolderRecord]
    pids: list[int]
    waits: list[WaitRecord]


class ProcessRecord(Struct):
    """A process with locks. ``lost``: inode, kind, owner and handle of its lost locks. ``files``:
    the open files that it has changed under a lock."""

    pid: int
    lost: list[tuple[int, int, int, int]]
    files: list[int]


# --- open files


class FileRecord(Struct):
    """A file that is open. ``cached``: its last known attributes. ``unsynced_chunks`` and
    ``unsynced_ranges``: the writes that the next fsync(2) must confirm."""

    inode: int
    size: int
    mtime_ns: int
    change: int
    version: int
    kernel_version: int
    inline: bool | None
    is_removed_locally: bool
    lock_session: int | None
    fence: int
    cached: Attributes | None
    unsynced_chunks: list[tuple[ChunkLocation, int]]
    unsynced_ranges: Ranges
    is_linkable: bool = False


class OpenFileRecord(Struct):
    """One handle of a file."""

    handle: int
    inode: int
    append: bool
    lost: bool
    mappable: bool
    no_atime: bool
    paged: bool
    writable: bool


class OpenDirectoryRecord(Struct):
    """One handle of a directory. Its position is in the offsets that the kernel has."""

    handle: int
    inode: int
    attributes: Attributes
    cached: bool


class ErrorRecord(Struct):
    """An error of the write-back, with the handles that have yet to report it."""

    inodes: list[int]
    code: int
    detail: str
    is_reported: bool
    files: list[int]
    directories: list[int]
    changed: list[int] = []
    """All inodes of the lost change, also those that have a later error."""


class VfsRecord(Struct):
    """The state of a vfs. ``write_back_log`` is the id of its empty log on the servers, or 0."""

    files: list[FileRecord]
    open_files: list[OpenFileRecord]
    next_file_handle: int
    open_directories: list[OpenDirectoryRecord]
    next_directory_handle: int
    errors: list[ErrorRecord]
    locks: LocksRecord
    write_back_log: int
    processes: list[ProcessRecord] = []


# --- the file cache


class ContainerRecord(Struct, array_like=True):
    """One container. ``checksum`` is hexadecimal, because it has 65 bits."""

    path: str
    inode: int
    version: int
    version_size: int
    size: int
    checksum: str
    data: Ranges
    mtime_ns: int | None
    changed: bool
    kept: bool
    verified: bool
    written_ns: int | None = None
    file_state: int | None = None
    """See `client/wholefile/checked_file.py`. None from a release that does not track it."""
    has_checksum: bool = False
    seal: tuple[int, str] | None = None


class StoreRecord(Struct):
    """The containers, oldest first for each file. The other fields name containers by path."""

    containers: list[ContainerRecord]
    number: int
    idle: list[str]
    unsent: list[str]
    unsynced: list[str]
    named_later: list[str]
    broken: list[str]
    """Unused. Releases up to 0.7 need the field."""
    abandoned: dict[str, str]
    replaced: list[str]
    unsynced_quarantined: list[str]


class ContainerUseRecord(Struct):
    """The container of a handle, and the unpublished writes through that handle."""

    path: str
    emptied: bool
    writers: list[int | None]
    is_passthrough: bool
    attributes: Attributes | None
    has_locked: bool = False


class WholeFilesRecord(Struct):
    """``uses`` is keyed by handle, the other fields by path. A tail is a start and a hexadecimal
    checksum, which is empty if it is not known."""

    uses: dict[int, ContainerUseRecord]
    tails: dict[str, tuple[int, str]]
    bases: dict[str, Attributes | None]


class OfflineRecord(Struct):
    """What mode ``coda`` has in memory besides its journal. ``remote_locks``: the locks that the
    servers may still count as held while the mount is offline."""

    state: str
    is_flushing: bool
    round_trip_ms: float
    session: int
    remote_locks: list[SetLock]
    guessed: list[int]
    unnamed: dict[int, int]
    orphans: list[int] = []


def client_name(mode: str, member_cluster: str) -> str:
    """Identifies a client among those of a mount. The mounted cluster has an empty id here."""
    return f"{mode}@{member_cluster}" if member_cluster else mode


class MemberRecord(Struct):
    """A member cluster. ``access``: that of its clients; None if it has none. ``sessions``: their
    latest ones. For ``entries`` and ``paths``, see ``MemberCluster``."""

    contact: Contact
    access: int | None
    sessions: list[int]
    entries: dict[int, tuple[int, bytes]]
    paths: dict[int, list[bytes]]


class BufferedRecord(Struct):
    """Written data that no journal has, each piece with its offset. ``is_lost``: the successor
    must save it for `tidefs salvage` instead of sending it."""

    inode: int
    size: int
    pieces: list[tuple[int, bytes]]
    is_lost: bool


class UnsentRecord(Struct):
    """The work of a client that is cut off. ``journals``: the ids of those that must be replayed
    before any request. ``inodes``: those that they change. ``released``: the handles whose release
    has begun."""

    journals: list[int] = []
    inodes: list[int] = []
    buffered: list[BufferedRecord] = []
    released: list[int] = []


class ClientRecord(Struct):
    """The client of one consistency mode. ``cluster`` is known even if no server has answered.
    ``write_sequence`` is the number of the last write to a chunk."""

    mode: str
    cluster: str
    link: LinkRecord
    write_sequence: int
    vfs: VfsRecord
    store: StoreRecord | None = None
    whole_files: WholeFilesRecord | None = None
    offline: OfflineRecord | None = None
    unsent: UnsentRecord | None = None
    ids: IdMap = UNMAPPED


# --- the kernel


class NodeRecord(Struct, array_like=True):
    """An inode that the kernel has under a lease: its lookup count, the names that it may have
    cached in it, and the data version of its pages."""

    inode: int
    lookups: int
    names: list[bytes]
    pages: int | None
    has_listing: bool


class LossRecord(Struct):
    """A lost change to a directory without a handle, and the processes that were told."""

    inode: int
    code: int
    detail: str
    uptime_s: float
    reported: list[int]


class CoherenceRecord(Struct):
    """What the kernel may have cached in a mode with leases."""

    nodes: list[NodeRecord]
    losses: list[LossRecord]


class MappingsRecord(Struct):
    """The inode and the opening thread of each handle that can be mapped for writing, and the
    cached pages of each such inode."""

    handles: dict[int, tuple[int, int]]
    pages: dict[int, Ranges]


class BackingRecord(Struct):
    """How the handles of a node are served: from the container at ``path``, which the kernel knows
    as ``number``, or by the client if ``path`` is None."""

    node: int
    path: str | None
    number: int
    handles: list[int]
    has_one_version: bool = False
    """The client serves the node, and opens of other versions get another node."""


class PassthroughRecord(Struct):
    """``unused``: the numbers of the registered backing files without handles. ``reopening``: the
    threads whose open(2) is being restarted."""

    enabled: bool
    uses: list[BackingRecord]
    unused: list[int]
    reopening: list[int]


class ModeRecord(Struct):
    """One consistency mode of the driver. ``variants``: the current and the highest variant of each
    inode that has several nodes. ``named_by``: the mode that has the name of each topmost
    directory, by number."""

    name: str
    coherence: CoherenceRecord | None
    mappings: MappingsRecord
    variants: dict[int, tuple[int, int]]
    named_by: dict[int, int]
    seen_directories: list[Attributes]
    openers: dict[int, tuple[int, int]] = {}
    timed: Sent = []
    number: int = 0
    """0: the lowest that is free."""
    cluster: str = ""
    """The id of a member cluster. Such a mode may have no client."""
    foreign_pages: dict[int, Ranges] = {}


class RootRecord(Struct):
    """The root of a linked volume, and the entry, inode and epoch of its referral."""

    location: Location
    attributes: Attributes
    parent: int
    name: bytes
    referral: int
    epoch: int


class BlockedRecord(Struct):
    """A request that waits for the servers. The successor ends it with ``error``, an errno or 0,
    or else handles ``request``."""

    unique: int
    request: bytes = b""
    error: int | None = None
    is_signalled: bool = False


class DriverRecord(Struct):
    """The FUSE connection: the result of INIT, the modes in the order of their addition, and the
    unanswered SETLKW requests as the kernel sent them."""

    minor: int
    flags: int
    max_readahead_bytes: int
    modes: list[ModeRecord]
    passthrough: PassthroughRecord | None
    lock_requests: list[bytes]
    roots: list[RootRecord] = []
    blocked: list[BlockedRecord] = []


class InotifyRecord(Struct):
    """Where the replay of changes continues: the cursor of each feed by its top directory, and the
    number of stand-ins that were used."""

    cursors: dict[int, str] = {}
    stand_ins: int = 0
    queue: list[tuple[Event, tuple[bytes, ...], tuple[bytes, ...]]] = []
    """The changes before the cursors that are not replayed yet, with their new and old paths."""
    trouble: str = ""
    """The last loss of events."""


class MountRecord(Struct):
    """The whole record. The first of the ``clients`` is that of the mount's own mode. ``sessions``
    are the latest sessions of all of them. ``paused_ns`` is the start of the pause, by the wall
    clock."""

    clients: list[ClientRecord]
    driver: DriverRecord
    inotify: InotifyRecord
    sessions: list[int]
    paused_ns: int
    members: list[MemberRecord] = []
