"""The trace of `client/mount/call_recorder.py`: the calls on one mount that bear on a crash. Does
no I/O.

Only ``tidefs crash-test`` of the same release reads a trace, so the format has no version.
A record exists only for a call that has succeeded, unless its class says otherwise.
"""

import struct
from collections.abc import Iterator

import msgspec

from ..fs.attributes import Kind
from ..fs.limits import MIB

TRACE_MAX_BYTES = 256 * MIB
RECORDS_MAX = 100_000

_HEADER = struct.Struct("<IQ")
"""The length of the record that follows, and its wall clock time in nanoseconds."""


class _Record(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """The name of the class is the tag."""


class Created(_Record, frozen=True):
    """A new inode. ``parent`` is 0 for O_TMPFILE. ``target``: that of a symbolic link."""

    parent: int
    name: bytes
    inode: int
    kind: Kind
    mode: int
    uid: int
    gid: int
    device: int = 0
    target: bytes = b""


class Linked(_Record, frozen=True):
    """link(2)."""

    parent: int
    name: bytes
    inode: int


class Removed(_Record, frozen=True):
    """unlink(2) or rmdir(2)."""

    parent: int
    name: bytes


class Renamed(_Record, frozen=True):
    """rename(2). ``exchanges``: with RENAME_EXCHANGE."""

    parent: int
    name: bytes
    new_parent: int
    new_name: bytes
    exchanges: bool = False


class Opened(_Record, frozen=True):
    """open(2) of a file, with or without O_APPEND and O_TRUNC."""

    inode: int
    handle: int
    appends: bool = False
    truncates: bool = False


class Written(_Record, frozen=True):
    """A write. With ``appends``, the offset is the size of the file. ``owner``: the writing
    process; None if the data comes from the kernel's page cache, as that of a mapping does."""

    inode: int
    handle: int
    offset: int
    data: bytes
    appends: bool
    owner: int | None


class Resized(_Record, frozen=True):
    """ftruncate(2), or truncate(2) if ``handle`` is None."""

    inode: int
    handle: int | None
    size: int


class Allocated(_Record, frozen=True):
    """fallocate(2). ``zeroes``: the range becomes zeros. ``extends``: the file grows to ``end``."""

    inode: int
    handle: int
    start: int
    end: int
    zeroes: bool
    extends: bool


class AttributesSet(_Record, frozen=True):
    """The attributes that a call has set; None for the others."""

    inode: int
    mode: int | None = None
    uid: int | None = None
    gid: int | None = None
    mtime_ns: int | None = None


class XattrSet(_Record, frozen=True):
    """setxattr(2), or removexattr(2) if ``value`` is None."""

    inode: int
    name: bytes
    value: bytes | None


class Synced(_Record, frozen=True):
    """fsync(2) of a file or directory. It covers the first ``covers`` records: the others belong to
    calls that returned after it had begun.

    ``ranges``: the start and end of each part that msync(2), or a write with O_SYNC or O_DSYNC, has
    synced; None: the whole file. ``is_range_unknown``: the call may have synced only a part."""

    inode: int
    data_only: bool
    covers: int
    ranges: tuple[tuple[int, int], ...] | None = None
    is_range_unknown: bool = False


class Closed(_Record, frozen=True):
    """One close(2). See ``FileSystem.flush`` and ``Synced`` for the fields."""

    inode: int
    handle: int
    owner: int | None
    inherited: bool
    covers: int


class Released(_Record, frozen=True):
    """The kernel has begun to release an open file, for which no process waits."""

    inode: int
    handle: int


class Locked(_Record, frozen=True):
    """A process has begun to request a lock or, if it ``unlocks``, has released one."""

    inode: int
    owner: int
    unlocks: bool


class Unrecorded(_Record, frozen=True):
    """The trace is incomplete. ``reason`` is a sentence for the user."""

    reason: str


Record = (
    Created
    | Linked
    | Removed
    | Renamed
    | Opened
    | Written
    | Resized
    | Allocated
    | AttributesSet
    | XattrSet
    | Synced
    | Closed
    | Released
    | Locked
    | Unrecorded
)


def encode(time_ns: int, record: Record) -> bytes:
    """The bytes to append to a trace."""
    body = msgspec.msgpack.encode(record)
    return _HEADER.pack(len(body), time_ns) + body


def decode(trace: bytes) -> Iterator[tuple[int, Record]]:
    """The records with their times. An incomplete last record is omitted."""
    decoder = msgspec.msgpack.Decoder(Record)
    offset = 0
    while (start := offset + _HEADER.size) <= len(trace):
        length, time_ns = _HEADER.unpack_from(trace, offset)
        if (offset := start + length) <= len(trace):
            yield time_ns, decoder.decode(trace[start:offset])
