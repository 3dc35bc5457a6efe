"""A checksum that follows each write to a container, at a cost that depends only on the write.

The beginning of the container, which no write has reached, has an ordinary checksum. The rest is
summed in small blocks. `seals.py` reads the data for it, and verifies it after a restart.
"""

from typing import NamedTuple

from ...fs import codec
from ...fs.codec import Buffer
from ...fs.limits import KIB
from .checksums import CHECKSUM_END, SPARSE, Seal

BLOCK_BYTES = 64 * KIB
"""Part of the format of the cache. It divides CONTAINER_PIECE_BYTES."""
NOTHING = Seal(0, SPARSE)


class RunningSeal(NamedTuple):
    """The stored form. ``total``: the sum of the blocks from ``start`` to ``size``. The next values
    differ from these only while a change is in progress."""

    start: int
    start_checksum: int
    size: int
    total: int
    next_size: int
    next_total: int


def block_sums(offset: int, data: Buffer) -> dict[int, int]:
    """The sums of the blocks from an aligned offset on, by index. Zeros at the end of a block do
    not count, so holes and extensions change nothing."""
    view = memoryview(data)
    sums = {}
    for at in range(0, len(view), BLOCK_BYTES):
        index = (offset + at) // BLOCK_BYTES
        block = view[at : at + BLOCK_BYTES]
        counted = block if block[-1] else bytes(block).rstrip(b"\0")
        sums[index] = codec.checksum_of([counted], index) if counted else 0
    return sums


class RunningSum:
    """The sums of one container. Its changes must be reported before they happen."""

    def __init__(self, prefix: Seal = NOTHING) -> None:
        self.prefix = prefix
        """What precedes the blocks."""
        self.held: dict[int, bytes] = {}
        """The data of the blocks at the ends of the next change, by index."""
        self._size = prefix.size
        self._sums: dict[int, int] = {}
        self._total = 0

    def seal(self) -> RunningSeal:
        """The stored form of the present state."""
        state = self._size, self._total % CHECKSUM_END
        return RunningSeal(*self.prefix, *state, *state)

    def lacks(self, start: int, end: int) -> set[int]:
        """The blocks that must be ``held`` for a change of this range."""
        offsets = min(start, self._size), min(end, self._size)
        ends = (offset // BLOCK_BYTES for offset in offsets if offset % BLOCK_BYTES)
        return {index for index in ends if self._sums.get(index) and index not in self.held}

    def follows(self, start: int, end: int) -> bool:
        """Whether a change of this range can be reported."""
        return self.prefix.size <= start and not self.lacks(start, end)

    def add(self, offset: int, data: Buffer) -> None:
        """Take the present data of whole blocks."""
        for index, value in block_sums(offset, data).items():
            self._total += value - self._sums.get(index, 0)
            self._sums[index] = value

    def write(self, offset: int, data: Buffer) -> None:
        """Report a write."""
        end = offset + len(data)
        first, before = divmod(offset, BLOCK_BYTES)
        last, after = divmod(end, BLOCK_BYTES)
        head = self.held.get(first, b"")[:before].ljust(before, b"\0")
        tail = self.held.get(last, b"")[after:] if after else b""
        blocks = b"".join((head, data, tail)) if head or tail else data
        self.add(offset - before, blocks)
        self.held = {last: bytes(blocks[(last - first) * BLOCK_BYTES :])} if after else {}
        self._size = max(self._size, end)

    def zero(self, start: int, end: int) -> None:
        """Report a new hole."""
        touched = range(start // BLOCK_BYTES, -(-end // BLOCK_BYTES))
        for index in [index for index in self._sums if index in touched]:
            offset = index * BLOCK_BYTES
            block = self.held.get(index, b"")
            head = block[: max(0, start - offset)].ljust(min(len(block), end - offset), b"\0")
            self._total -= self._sums.pop(index)
            self.add(offset, head + block[end - offset :])
        self.held = {}

    def truncate(self, size: int) -> None:
        """Report a new size."""
        if size < self._size:
            self.zero(size, self._size)
        self._size = size
