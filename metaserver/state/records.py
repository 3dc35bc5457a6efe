"""Records of the state beside inodes, as its readers see them."""

from typing import NamedTuple

import msgspec

from ...fs.codec import convert
from ...fs.errors import Code, TideError
from ...fs.ids import ROOT
from ...fs.messages.base import METHODS, Message, reply_type


class ChunkRecord(Message):
    """One chunk. ``cut``: the next grant removes the bytes from there on; -1: none.

    ``cut_version``: bytes that were written at this version or an older one may have been removed.
    ``volume``: that of its file. ``in_doubt``: its writer was lost, whose writes may still arrive
    until the next grant.
    """

    inode: int
    index: int
    version: int
    cut: int
    cut_version: int
    volume: int = ROOT
    in_doubt: bool = False


class FileChunk(Message):
    """One chunk, as part of its file."""

    index: int
    handle: int
    version: int
    cut: int
    in_doubt: bool = False


class VolumeRecord(msgspec.Struct):
    """One volume: its settings, and what it uses. The number of its root identifies it.

    0 means no quota, and the cluster's number of copies. An empty mode is that of the cluster.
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
    """Its files are being deleted. The last one takes the record with it."""
    stored_bytes: int = 0
    inodes: int = 0
    """Orphans count until they are reaped."""


class SessionRecord(NamedTuple):
    """One living session. ``leases``: it may hold promises, which a new leader does not know."""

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
    """The cluster's time in the last entry."""
    cluster: str = ""
    """The id of the cluster; empty until it is formatted."""
    replicas: int = 0
    """The default number of copies of a chunk."""
    next_inode: int = 1
    next_handle: int = 1
    """Handles below it may be in use, no others."""
    inodes: int = 0
    """Orphans count until they are reaped."""
    stored_bytes: int = 0
    chunks: int = 0
    locks_held: int = 0
    locks_waiting: int = 0
    mounted_inodes: int = 0
    """Inodes in other volumes than the one that has the root of the tree."""
    mounted_bytes: int = 0
    """Bytes stored in those."""
    version: int = 0
    """The cluster version: the rules by which entries are applied (``versions.py``)."""
    wall_ns: int = 0
    """The time of day in the last entry that has one."""
    lease_ms: int = 0
    """The longest lease that a living session may have; 0: unknown."""
    snapshot: int = 0
    """The number of the last snapshot."""
    migration: bytes = b""
    """The last key that the migration to version 3 has visited."""
    migrated: int = 0
    """How many records it has visited."""
    migrated_index: int = 0
    """The index of the entry that completed it; 0: none has."""
    trash_directory: int = 0
    """The number of the last directory in the trash."""
