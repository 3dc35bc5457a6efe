"""The checksums of containers.

A checksum is a sum over pieces, and is of one of two kinds. A *dense* checksum counts every piece.
A *sparse* checksum has the bit ``SPARSE`` set, and omits pieces of zeros: holes cost no time, and
need not be at the same offsets after a restart. Caches of release 0.2 have only dense checksums.
"""

from collections.abc import Iterable

from ...fs import codec
from ...fs.codec import Buffer
from ...fs.limits import CONTAINER_PIECE_BYTES
from ..cache.intervals import IntervalSet, Range

CHECKSUM_END = 1 << 64
SPARSE = CHECKSUM_END
_ZEROS = bytes(CONTAINER_PIECE_BYTES)


def pieces(ranges: list[Range]) -> list[Range]:
    """Split ranges at multiples of CONTAINER_PIECE_BYTES."""
    size = CONTAINER_PIECE_BYTES
    return [
        (max(start, at), min(end, at + size))
        for start, end in ranges
        for at in range(start - start % size, end, size)
    ]


def aligned(ranges: Iterable[Range], size: int) -> IntervalSet:
    """The ranges, extended to whole pieces of a file of this size."""
    unit = CONTAINER_PIECE_BYTES
    return IntervalSet(
        (start - start % unit, min(size, end + -end % unit)) for start, end in ranges
    )


def is_zeros(piece: Buffer) -> bool:
    """Whether a piece has only zeros."""
    return _ZEROS.startswith(piece)


def checksum_of(offset: int, piece: list[Buffer]) -> int:
    """The contribution of a piece to its container's checksum. Pieces can be added in any order."""
    return codec.checksum_of(piece, offset // CONTAINER_PIECE_BYTES)


def checksum_of_all(content: Buffer) -> int:
    """The checksum of a container with these bytes."""
    view = memoryview(content)
    sums = [checksum_of(start, [view[start:end]]) for start, end in pieces([(0, len(view))])]
    return sum(sums) % CHECKSUM_END
