"""The format of a chunk file: its header, where the bytes are, and which blocks they belong to.
Pure.

The file begins with the header (identity, version, checksums). The bytes of the chunk follow at
``DATA_START``, each at its own offset; bytes that were never written are holes. The format is
specified in ``docs/formats.md``.
"""

import struct
from array import array
from collections.abc import Iterator
from typing import NamedTuple

from ...fs.chunk_blocks import BLOCK_BYTES, blocks_below
from ...fs.codec import Buffer, checksum, checksum_of
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.limits import BLOCKS_PER_CHUNK

DATA_START = BLOCK_BYTES
DIRECTORIES = 256

CHUNKS = "chunks"
INCOMING = "incoming"
DAMAGED = "damaged"

_MAGIC = b"TFchunk1"
_HEADER = struct.Struct("<8s5Q2IQ")
HEADER_MAX_BYTES = _HEADER.size + 8 * BLOCKS_PER_CHUNK
assert HEADER_MAX_BYTES <= DATA_START
HEADER_OFFSET = -DATA_START
"""Where the header is, counted from the first byte of the chunk: for reports of damage."""

_CLEAN = 1
_SUSPECT = 2


def chunk_directory(handle: int) -> str:
    """The directory of a chunk file. The low byte of the handle spreads the files evenly."""
    return f"{CHUNKS}/{handle % DIRECTORIES:02x}"


def chunk_path(handle: int) -> str:
    """The path of a chunk file."""
    return f"{chunk_directory(handle)}/{handle:016x}"


def handle_of(name: str) -> ChunkHandle | None:
    """The handle in a file name; None when it is not the name of a chunk file."""
    try:
        handle = int(name, 16)
    except ValueError:
        return None
    return ChunkHandle(handle) if name == f"{handle:016x}" else None


class Span(NamedTuple):
    """A range of bytes within one block: ``start`` to ``stop``, relative to the block."""

    block: int
    start: int
    stop: int

    @property
    def whole(self) -> bool:
        return self.stop - self.start == BLOCK_BYTES


def spans(offset: int, length: int) -> Iterator[Span]:
    """The part of each block that a range of bytes covers."""
    end = offset + length
    for block in range(offset // BLOCK_BYTES, blocks_below(end)):
        base = block * BLOCK_BYTES
        yield Span(block, max(offset - base, 0), min(end - base, BLOCK_BYTES))


def digest_of(sums: "array[int]") -> int:
    """One checksum for the content of a chunk, made from its block checksums."""
    return checksum(sums.tobytes().rstrip(b"\0"))


def is_zero(content: Buffer) -> bool:
    """Whether a block has only zeros, like a hole."""
    return not bytes(content).rstrip(b"\0")


class Header(NamedTuple):
    """The header of a chunk file.

    It describes the chunk at the moment when journal record ``sequence`` was appended, and has the
    checksums of synced blocks only. All records up to ``floor`` were in the file and on stable
    storage. ``clean``: no block was unsynced. ``suspect``: the machine crashed while some were, and
    no new version was granted since. ``lost``: the newest earlier version at which that happened,
    0: none.
    """

    handle: ChunkHandle
    version: ChunkVersion
    sequence: int
    floor: int
    lost: int
    clean: bool
    suspect: bool
    sums: "array[int]"  # by block; 0: none, it reads as zeros

    def pack(self) -> bytes:
        """The header as bytes."""
        flags = self.clean * _CLEAN | self.suspect * _SUSPECT
        fields = (_MAGIC, self.handle, self.version, self.sequence, self.floor, self.lost)
        table = struct.pack(f"<{len(self.sums)}Q", *self.sums)
        unsealed = _HEADER.pack(*fields, flags, len(self.sums), 0)
        return _HEADER.pack(*fields, flags, len(self.sums), checksum_of((unsealed, table))) + table


def unpack_header(data: Buffer) -> Header | None:
    """The header at the beginning of ``data``; None when it is not valid."""
    if len(data) < _HEADER.size:
        return None
    magic, handle, version, sequence, floor, lost, flags, count, seal = _HEADER.unpack_from(data)
    end = _HEADER.size + 8 * count
    if magic != _MAGIC or count > BLOCKS_PER_CHUNK or end > len(data):
        return None
    table = memoryview(data)[_HEADER.size : end]
    unsealed = _HEADER.pack(magic, handle, version, sequence, floor, lost, flags, count, 0)
    if checksum_of((unsealed, table)) != seal:
        return None
    return Header(
        ChunkHandle(handle),
        ChunkVersion(version),
        sequence,
        floor,
        lost,
        clean=bool(flags & _CLEAN),
        suspect=bool(flags & _SUSPECT),
        sums=array("Q", struct.unpack(f"<{count}Q", table)),
    )
