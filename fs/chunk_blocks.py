"""The blocks of a chunk, each of which has its own checksum. Does no I/O."""

from .codec import Buffer, checksum, checksum_of
from .limits import CHECKSUM_BLOCK_BYTES

BLOCK_BYTES = CHECKSUM_BLOCK_BYTES
ZEROS = memoryview(bytes(BLOCK_BYTES))


def blocks_below(end: int) -> int:
    """How many blocks the first ``end`` bytes of a chunk take."""
    return -(-end // BLOCK_BYTES)


def block_sum(content: Buffer) -> int:
    """Return the checksum of ``content`` padded with zeros to a whole block.

    The result is never 0, which marks a block without a checksum.
    """
    if len(content) == BLOCK_BYTES:
        return checksum(content) or 1
    return checksum_of((content, ZEROS[len(content) :])) or 1
