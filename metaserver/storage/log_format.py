"""The format of the log on disk: packs, reads and searches for segment headers and records.

A segment is a header, then consecutive records, then zeros. See ``docs/spec/formats.md``.
Numbers are little-endian and unsigned.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ...fs.codec import Buffer, checksum, checksum_of
from ...fs.errors import Code, TideError
from ...fs.limits import LOG_RECORD_MAX_BYTES
from ..raft.contract import Kind, Record

SEGMENT_MAGIC = b"TIDELOG\n"
SEGMENT_FORMAT = 2
FORMATS_READ = (1, 2)
"""Format 1 has zeros for the kind (all its records are entries) and for the preceding term."""
RECORD_MAGIC = b"\xb6REC"
"""Differs from unused space (zeros). Recovery searches for it after a damaged record."""

_SEGMENT = struct.Struct("<8sII32sQ")  # magic, format, term before, cluster id, first index
_CHECKSUM = struct.Struct("<Q")
_RECORD = struct.Struct("<4sIIIQQ")  # magic, length of the body, term, kind, index, synced index
_KINDS = {int(kind): kind for kind in Kind}

SEGMENT_HEADER_BYTES = _SEGMENT.size + _CHECKSUM.size
RECORD_HEADER_BYTES = _RECORD.size + _CHECKSUM.size
CLUSTER_ID_MAX_BYTES = 32


class StoredRecord(msgspec.Struct, frozen=True, gc=False):
    """A record found in a segment. The log was durable up to ``synced_index`` when it was
    written."""

    term: int
    kind: Kind
    index: int
    synced_index: int
    body: int  # offset of its body
    end: int  # offset after the record


class SegmentHeader(NamedTuple):
    """The cluster of a segment, its first index, and the salt of its records' checksums."""

    format: int
    cluster: str
    first_index: int
    term_before: int | None  # of the record before its first one; None: unknown
    salt: int


def pack_segment_header(cluster: str, first_index: int, term_before: int) -> bytes:
    """The header of a new segment."""
    name = cluster.encode()
    assert len(name) <= CLUSTER_ID_MAX_BYTES, cluster
    head = _SEGMENT.pack(SEGMENT_MAGIC, SEGMENT_FORMAT, term_before, name, first_index)
    return head + _CHECKSUM.pack(checksum(head))


def unpack_segment_header(data: Buffer, path: str) -> SegmentHeader:
    """Read a header. CORRUPT or NOT_SUPPORTED name the file and the reason."""
    if len(data) < SEGMENT_HEADER_BYTES:
        raise TideError(Code.CORRUPT, f"{path} is shorter than a segment header")
    magic, version, term_before, name, first_index = _SEGMENT.unpack_from(data, 0)
    (stored,) = _CHECKSUM.unpack_from(data, _SEGMENT.size)
    if magic != SEGMENT_MAGIC:
        raise TideError(Code.CORRUPT, f"{path} does not begin like a segment of the log")
    if version not in FORMATS_READ:
        raise TideError(
            Code.NOT_SUPPORTED,
            f"{path} is in log format {version}, this program reads format {SEGMENT_FORMAT}: "
            "use the version of TideFS that wrote it",
        )
    if stored != checksum(memoryview(data)[: _SEGMENT.size]):
        raise TideError(Code.CORRUPT, f"the header of {path} does not match its checksum")
    known = version > 1 or first_index == 1
    return SegmentHeader(
        version,
        name.rstrip(b"\0").decode(errors="replace"),
        first_index,
        term_before if known else None,
        stored,
    )


def pack_record(record: Record, synced_index: int, salt: int, offset: int) -> tuple[bytes, bytes]:
    """Return the header and the body of a record, to be written consecutively at ``offset``.

    The checksum covers salt and offset. So the bytes of a record inside the body of another record
    (if a user stores a copy of a log in a small file) are never mistaken for a record.
    """
    length = len(record.body)
    assert length <= LOG_RECORD_MAX_BYTES, length
    assert synced_index < record.index, "a record is not durable before it is written"
    head = _RECORD.pack(RECORD_MAGIC, length, record.term, record.kind, record.index, synced_index)
    digest = checksum_of((head, record.body), salt ^ offset)
    return head + _CHECKSUM.pack(digest), record.body


def record_bytes(body: bytes) -> int:
    """The size of a record with this body on disk."""
    return RECORD_HEADER_BYTES + len(body)


def find_record(data: memoryview, offset: int, salt: int, *, base: int = 0) -> StoredRecord | None:
    """The record at ``offset``, or None if there is no complete, undamaged record.

    ``data`` is the segment from offset ``base`` on; ``offset`` and the result are relative to it.
    """
    body = offset + RECORD_HEADER_BYTES
    if body > len(data):
        return None
    magic, length, term, kind, index, synced_index = _RECORD.unpack_from(data, offset)
    if magic != RECORD_MAGIC or length > min(LOG_RECORD_MAX_BYTES, len(data) - body):
        return None
    (stored,) = _CHECKSUM.unpack_from(data, offset + _RECORD.size)
    end = body + length
    parts = data[offset : offset + _RECORD.size], data[body:end]
    if kind not in _KINDS or stored != checksum_of(parts, salt ^ (base + offset)):
        return None
    return StoredRecord(term, _KINDS[kind], index, synced_index, body, end)


def read_record(data: memoryview, stored: StoredRecord) -> Record:
    """The record that ``find_record`` found in ``data``, with its body."""
    body = bytes(data[stored.body : stored.end])
    return Record(stored.term, stored.index, body, stored.kind)


def find_last_record(data: bytes, salt: int) -> StoredRecord | None:
    """The last undamaged record of a segment."""
    view = memoryview(data)
    at = len(data)
    while (at := data.rfind(RECORD_MAGIC, 0, at)) >= 0:
        if stored := find_record(view, at, salt):
            return stored
    return None


def find_records(data: bytes, offset: int, salt: int) -> Sequence[StoredRecord]:
    """All undamaged records that begin anywhere after ``offset``."""
    view = memoryview(data)
    found: list[StoredRecord] = []
    at = data.find(RECORD_MAGIC, offset + 1)
    while at >= 0:
        stored = find_record(view, at, salt)
        if stored is None:
            at = data.find(RECORD_MAGIC, at + 1)
        else:
            found.append(stored)
            at = data.find(RECORD_MAGIC, stored.end)
    return found
