"""The blocks of a chunk, each with a checksum of its own. Pure."""

from .codec import Buffer, checksum, checksum_of
from .limits import CHECKSUM_BLOCK_BYTES

BLOCK_BYTES = CHECKSUM_BLOCK_BYTES
ZEROS = memoryview(bytes(BLOCK_BYTES))


def blocks_below(end: int) -> int:
    """How many blocks the first ``end`` bytes of a chunk take."""
    return -(-end // BLOCK_BYTES)


def block_sum(content: Buffer) -> int:
    """The checksum of a block that begins with ``content`` and is zero behind it.

    It is never 0, which stands for a block without a checksum.
    """
    if len(content) == BLOCK_BYTES:
        return checksum(content) or 1
    return checksum_of((content, ZEROS[len(content) :])) or 1
