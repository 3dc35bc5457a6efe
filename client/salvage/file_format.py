"""The file format of lost changes in the quarantine. A file is written once, and has one batch.

    first line   TideFS lost changes 1
    head         u64 length and u64 checksum of the index
    index        msgpack: ``Batch``
    data         the pieces, in the order of the index

The index comes first, so that a file on a full disk still says what is missing.
"""

import os
from pathlib import Path
from struct import Struct

from ...fs.codec import checksum, decode, pack
from ...fs.errors import Code, TideError
from ...fs.messages.base import Message
from ...fs.ports.disk import File
from .changes import Basis

FIRST_LINE = b"TideFS lost changes 1\n"
_HEAD = Struct(f"<{len(FIRST_LINE)}sQQ")


class Piece(Message):
    """Written data. ``position`` counts from the end of the index."""

    offset: int
    length: int
    position: int
    checksum: int


class SavedChange(Message):
    """A ``LostChange``. ``names`` is its path below the directory ``top``, which is 0 for the mount
    point. ``container`` is the quarantined file that has the data, if any. ``inode`` is 0 for the
    report of an earlier mount, whose ``cause`` has the paths."""

    inode: int
    top: int
    names: list[bytes]
    what: str
    cause: bytes
    size: int | None = None
    pieces: list[Piece] = []  # noqa: RUF012
    container: str = ""
    outcome: int = 0
    """An ``Outcome``. The file of a WAITING change has no other, and its client keeps it locked."""
    basis: Basis | None = None


class Batch(Message):
    """Changes that were lost together. ``point`` is empty for the Python API. Inode numbers are
    comparable between batches of the same ``writer``."""

    point: bytes
    cluster: str
    writer: str
    time_ns: int
    changes: list[SavedChange]


def encode_index(batch: Batch) -> bytes:
    """The part of a file before the data."""
    index = pack(batch)
    return _HEAD.pack(FIRST_LINE, len(index), checksum(index)) + index


def read_index(path: Path) -> tuple[Batch, int]:
    """The batch of a file, and the offset of its data. Raises OSError or MALFORMED."""
    with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
        head = file.read(_HEAD.size)
        index = file.read(min(_index_length(head), os.fstat(file.fileno()).st_size))
    return _decoded(head, index, str(path))


async def load_index(file: File) -> tuple[Batch, int]:
    """Like ``read_index``, through the port. Raises TideError."""
    head = await file.read(0, _HEAD.size)
    index = await file.read(_HEAD.size, min(_index_length(head), file.size()))
    return _decoded(head, index, "its index is damaged")


async def load_pieces(file: File, start: int, change: SavedChange) -> list[tuple[int, bytes]]:
    """The data of a change, each piece with its offset. Raises TideError."""
    pieces = []
    for piece in change.pieces:
        data = await file.read(start + piece.position, piece.length)
        if checksum(data) != piece.checksum:
            raise TideError(Code.MALFORMED, "its data is damaged")
        pieces.append((piece.offset, data))
    return pieces


def _index_length(head: bytes) -> int:
    return int(_HEAD.unpack(head.ljust(_HEAD.size))[1])


def _decoded(head: bytes, index: bytes, detail: str) -> tuple[Batch, int]:
    if head != _HEAD.pack(FIRST_LINE, len(index), checksum(index)):
        raise TideError(Code.MALFORMED, detail)
    return decode(Batch, index), _HEAD.size + len(index)
