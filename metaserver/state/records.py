"""The record types of the state, other than inodes."""

from typing import NamedTuple

import msgspec

from ...fs.codec import convert
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages.base import METHODS, Message, reply_type

CLUSTER_VERSION = 7
"""The version of the rules by which this package applies entries."""


class ChunkRecord(Message):
    """One chunk. ``cut``: the offset of a pending truncation, which the next grant applies; -1:
    none.

    ``cut_version``: bytes that were written at this version or an older one may have been removed.
    ``volume``: the volume of its file. ``in_doubt``: its writer was lost, and writes may still
    arrive until the next grant.
    """

    inode: int
    index: int
    version: int
    cut: int
    cut_version: int
    volume: int = ROOT
    in_doubt: bool = False


FIRST_ALIAS = 1 << 63
"""The lowest handle of an alias. The handles of chunks are lower."""


class Alias(ChunkRecord):
    """A chunk of a file that has no replicas, but shares the data of the chunk ``base``. Its
    versions are 0, and it is never in doubt."""

    base: int = 0


class FileChunk(Message):
    """One chunk, as part of its file. With an ``alias``, ``cut`` is that of the alias, and the
    handle, the version and ``in_doubt`` are those of its base."""

    index: int
    handle: int
    version: int
    cut: int
    in_doubt: bool = False
    alias: int = 0


class VolumeRecord(msgspec.Struct):
    """One volume: its settings and its usage. The inode number of its root identifies it.

    0 means no quota, or the cluster's replica count. An empty mode means the cluster's mode.
    """

    root: int
    name: str
    entry: bytes = b""
    """Its name in the directory that it is mounted in, which does not change while it is
    mounted."""
    mode: str = ""
    copies: int = 0
    bytes_max: int = 0
    inodes_max: int = 0
    removed: bool = False
    """Its files are being deleted. The record is deleted with the last file."""
    stored_bytes: int = 0
    inodes: int = 0
    """Orphans count until they are reaped."""


class SessionRecord(NamedTuple):
    """One live session. ``leases``: it may hold leases, which a new leader does not know."""

    session: int
    nonce: bytes
    host: str
    pid: int
    started_ns: int
    leases: bool = False


class ServerRecord(NamedTuple):
    """A server that was admitted to the cluster."""

    server: int
    role: str
    host: str
    addresses: list[str]


class SlotRecord(NamedTuple):
    """The last change in a slot, and its reply: ``fields``, or an error."""

    sequence: int
    method: int
    fields: list[object] | None
    code: int
    detail: str

    def answer(self) -> Message | TideError:
        """The cached reply."""
        if self.fields is None:
            return TideError(Code(self.code), self.detail)
        reply: Message = convert(reply_type(METHODS[self.method]), self.fields)
        return reply


class Totals(msgspec.Struct):
    """Counters and settings of the whole state, written with every entry."""

    applied_index: int = 0
    applied_term: int = 0
    time_ns: int = 0
    """The cluster time of the last entry."""
    cluster: str = ""
    """The id of the cluster; empty until it is formatted."""
    replicas: int = 0
    """The default replica count."""
    next_inode: int = 1
    next_handle: int = 1
    """Only handles below this value may be in use."""
    inodes: int = 0
    """Orphans count until they are reaped."""
    stored_bytes: int = 0
    chunks: int = 0
    locks_held: int = 0
    locks_waiting: int = 0
    mounted_inodes: int = 0
    """Inodes outside the root volume."""
    mounted_bytes: int = 0
    """Bytes stored outside the root volume."""
    version: int = 0
    """The cluster version. Only `metaserver/upgrade/` depends on it."""
    wall_ns: int = 0
    """The wall-clock time of the last entry that has one."""
    lease_ms: int = 0
    """The longest session lease that a live session may have; 0: unknown."""
    snapshot: int = 0
    """The number of the last snapshot."""
    migration: bytes = b""
    """The last key that the migration has visited; empty if none is in progress."""
    migrated: int = 0
    """The number of records that the migration has visited."""
    migrated_index: int = 0
    """The index of the entry that completed the migration. Older snapshots lack back references."""
    trash_directory: int = 0
    """The number of the last directory in the trash."""
