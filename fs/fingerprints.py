"""Content-defined segments of a byte stream, and their fingerprints.

FastCDC derives boundaries from the content, not from offsets. After an insertion only the segments
around it differ. Clients and chunkservers must find the same boundaries, so the sizes below are
part of the protocol; a disagreement costs matches, never correctness.

A fingerprint is XXH3-128 with a random seed for each transfer. Segments with equal fingerprints are
taken to be equal. XXH3 is not a cryptographic hash: see docs/spec/access-control.md.
"""

import struct
from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple

import trio
import xxhash

from .codec import Buffer
from .errors import Code, TideError
from .limits import CONTAINER_PIECE_BYTES, KIB

try:
    from pyfastcdc.cy import FastCDC  # the compiled class; the one in Python is too slow
except ImportError:
    IS_AVAILABLE = False
else:
    IS_AVAILABLE = True

SEGMENT_MIN_BYTES = 8 * KIB
SEGMENT_AVERAGE_BYTES = 32 * KIB
SEGMENT_MAX_BYTES = 128 * KIB
SEED_END = 1 << 63
ZEROS = bytes(16)
"""The fingerprint of every segment of zeros."""

_PACKED = struct.Struct("<I16s")
_ZERO_SEGMENT = bytes(SEGMENT_MAX_BYTES)

Read = Callable[[int, int], Awaitable[Buffer]]
"""Reads (offset, length). A short result marks the end of the stream."""


class Segment(NamedTuple):
    """A range of a stream."""

    start: int
    end: int
    fingerprint: bytes


def fingerprint(data: Buffer, seed: int) -> bytes:
    """The fingerprint of one segment."""
    return ZEROS if _ZERO_SEGMENT.startswith(data) else xxhash.xxh3_128_digest(data, seed)


def new_digest(seed: int) -> xxhash.xxh3_128:
    """Return an incremental hash."""
    return xxhash.xxh3_128(seed=seed)


async def split_segments(read: Read, start: int, end: int, seed: int) -> list[Segment]:
    """Split a range into segments. The last segment ends with the range or the stream. Raises
    NOT_SUPPORTED if pyfastcdc is missing."""
    if not IS_AVAILABLE:
        raise TideError(Code.NOT_SUPPORTED, "pyfastcdc is not installed")
    cutter = FastCDC(SEGMENT_AVERAGE_BYTES, min_size=SEGMENT_MIN_BYTES, max_size=SEGMENT_MAX_BYTES)
    found: list[Segment] = []
    while start < end:
        await trio.lowlevel.checkpoint()
        wanted = min(max(CONTAINER_PIECE_BYTES, 2 * SEGMENT_MAX_BYTES), end - start)
        data = await read(start, wanted)
        found += [
            Segment(at := start + cut.offset, at + cut.length, fingerprint(cut.data, seed))
            for cut in cutter.cut_buf(data)
        ]
        if len(data) < wanted or start + wanted == end:
            break
        start = found.pop().start  # the end of the buffer, not the content, ended this segment
    return found


def pack_segments(segments: Iterable[Segment]) -> bytes:
    """Encode adjacent segments, each as its length (32 bits, little-endian) and fingerprint."""
    return b"".join(
        _PACKED.pack(segment.end - segment.start, segment.fingerprint) for segment in segments
    )


def unpack_segments(packed: Buffer, start: int) -> list[Segment]:
    """Decode adjacent segments, the first of which begins at ``start``. Raises MALFORMED."""
    if len(packed) % _PACKED.size:
        raise TideError(Code.MALFORMED, f"fingerprints of {len(packed)} bytes")
    found = []
    for length, value in _PACKED.iter_unpack(packed):
        if not 0 < length <= SEGMENT_MAX_BYTES:
            raise TideError(Code.MALFORMED, f"a segment of {length} bytes")
        found.append(Segment(start, start + length, value))
        start += length
    return found
