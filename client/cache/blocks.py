"""Caches file data in blocks of CACHE_BLOCK_BYTES, with LRU eviction.

The valid bytes of a block are tracked in the ``valid`` set of each file (`client/file_io/file.py`),
which is notified of each eviction. A *pinned* block holds dirty data and is not evicted. A *lent*
buffer is being sent and must not change, because the checksum of its frame covers the old data: a
write to such a block copies the buffer.

No call blocks.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable

import msgspec

from ...fs.buffers import has_views, uninitialized
from ...fs.codec import Buffer
from ...fs.limits import CACHE_BLOCK_BYTES, CACHE_BYTES
from .intervals import Range

SMALLEST_BUFFER_BYTES = 1024
SPARE_BUFFERS_MAX = 64
COPIED_MAX_BYTES = 16 << 10
"""A smaller range is lent as a copy, because a write to a lent block copies the whole block."""

Key = tuple[int, int]
"""Inode, index of the block in its file."""


class Block:
    """One block. The buffer may be shorter than a block, and has any bytes where none is valid."""

    __slots__ = ("buffer", "lent", "pinned")

    def __init__(self, buffer: bytearray, *, pinned: bool = False) -> None:
        self.buffer = buffer
        self.lent = 0
        self.pinned = pinned


class Loan(msgspec.Struct):
    """File data that does not change until ``give_back`` is called.

    After a failed send the loan is dropped without that call, and its buffers are never written
    again: a queued frame may still refer to them.
    """

    buffers: list[Buffer]
    blocks: list[tuple[Block, bytearray]]

    def give_back(self) -> None:
        self.buffers = []
        for block, buffer in self.blocks:
            if block.buffer is buffer:
                block.lent -= 1
        self.blocks = []


class BlockCache:
    """All blocks of a mount. Offsets are within the file, in bytes."""

    def __init__(
        self, evicted: Callable[[int, int, int], None], capacity_bytes: int = CACHE_BYTES
    ) -> None:
        """``evicted(inode, start, end)`` is called for each run of evicted blocks."""
        self._evicted = evicted
        self.capacity_bytes = capacity_bytes
        self._clean: OrderedDict[Key, Block] = OrderedDict()
        self._pinned: dict[Key, Block] = {}
        self._spare: list[bytearray] = []
        self.used_bytes = 0
        self.pinned_bytes = 0

    def put(self, inode: int, offset: int, data: Buffer, *, pinned: bool) -> None:
        """Store data. Call this before adding the range to ``valid``, because it may evict
        blocks."""
        data = memoryview(data)
        if self.used_bytes + len(data) > self.capacity_bytes:
            self._make_space(len(data))
        index, start = divmod(offset, CACHE_BLOCK_BYTES)
        while data:
            part = data[: CACHE_BLOCK_BYTES - start]
            end = start + len(part)
            key = inode, index
            if end < CACHE_BLOCK_BYTES or not pinned or key in self._pinned or key in self._clean:
                # Growing a buffer copies it, which touches all of its pages.
                length = CACHE_BLOCK_BYTES if index and start else end
                buffer = self._writable(self._block(key, pinned), length)
            else:  # most blocks of a large write
                buffer = self._buffer(end)
                self._pinned[key] = Block(buffer, pinned=True)
                self.used_bytes += end
                self.pinned_bytes += end
            # A bytearray would copy ``part`` twice (bytearray_ass_subscript in CPython).
            memoryview(buffer)[start:end] = part
            data = data[len(part) :]
            index = index + 1
            start = 0

    def get(self, inode: int, start: int, end: int) -> Buffer:
        """Return a fully valid range. The result may be a view of the cache, usable until the next
        await."""
        first = start // CACHE_BLOCK_BYTES
        last = (end - 1) // CACHE_BLOCK_BYTES
        if first >= last:
            block = self._touch((inode, first))
            base = first * CACHE_BLOCK_BYTES
            return memoryview(block.buffer)[start - base : end - base]
        return b"".join(self._views(inode, start, end))

    def lend(self, inode: int, ranges: Iterable[Range]) -> Loan:
        """Borrow the data of valid ranges, in order. Later writes do not affect the loan."""
        loan = Loan([], [])
        for start, end in ranges:
            if 0 < end - start <= COPIED_MAX_BYTES:
                loan.buffers.append(bytes(self.get(inode, start, end)))
                continue
            for index in range(start // CACHE_BLOCK_BYTES, -(-end // CACHE_BLOCK_BYTES)):
                block = self._touch((inode, index))
                base = index * CACHE_BLOCK_BYTES
                block.lent += 1
                loan.blocks.append((block, block.buffer))
                loan.buffers.append(memoryview(block.buffer)[max(start - base, 0) : end - base])
        return loan

    def unpin(self, inode: int, index: int) -> None:
        """Mark a block as clean, so that it can be evicted."""
        block = self._pinned.pop((inode, index), None)
        if block is not None:
            block.pinned = False
            self.pinned_bytes -= len(block.buffer)
            self._clean[inode, index] = block

    def pin(self, inode: int, index: int) -> None:
        """Pin a block whose valid data has become dirty."""
        self._block((inode, index), True)

    def drop(self, inode: int, index: int) -> None:
        """Forget a block."""
        block = self._clean.pop((inode, index), None)
        if block is None:
            block = self._pinned.pop((inode, index), None)
            if block is None:
                return
            self.pinned_bytes -= len(block.buffer)
        self._discard(block)

    def _views(self, inode: int, start: int, end: int) -> list[memoryview]:
        views = []
        while start < end:
            index, begin = divmod(start, CACHE_BLOCK_BYTES)
            stop = min(CACHE_BLOCK_BYTES, begin + end - start)
            views.append(memoryview(self._touch((inode, index)).buffer)[begin:stop])
            start += stop - begin
        return views

    def _touch(self, key: Key) -> Block:
        block = self._clean.get(key)
        if block is None:
            return self._pinned[key]
        self._clean.move_to_end(key)
        return block

    def _block(self, key: Key, pinned: bool) -> Block:
        """Get or create a block, and pin it if requested."""
        block = self._pinned.get(key)
        if block is not None:
            return block
        block = self._clean.get(key)
        if block is None:
            block = Block(bytearray())
            self._clean[key] = block
        else:
            self._clean.move_to_end(key)
        if pinned:
            del self._clean[key]
            self._pinned[key] = block
            block.pinned = True
            self.pinned_bytes += len(block.buffer)
        return block

    def _writable(self, block: Block, length: int) -> bytearray:
        """The block's buffer, at least ``length`` long and not lent."""
        old = block.buffer
        if len(old) >= length and not block.lent:
            return old
        new = self._buffer(max(length, len(old)))
        new[: len(old)] = old
        block.buffer = new
        block.lent = 0
        growth = len(new) - len(old)
        self.used_bytes += growth
        if block.pinned:
            self.pinned_bytes += growth
        return new

    def _buffer(self, length: int) -> bytearray:
        """A buffer of a power of two, at least ``length``; fresh memory costs page faults."""
        if length > CACHE_BLOCK_BYTES // 2:
            return self._spare.pop() if self._spare else uninitialized(CACHE_BLOCK_BYTES)
        size = SMALLEST_BUFFER_BYTES
        while size < length:
            size *= 2
        return bytearray(size)

    def _make_space(self, length: int) -> None:
        runs: list[list[int]] = []
        while self.used_bytes + length > self.capacity_bytes and self._clean:
            (inode, index), block = self._clean.popitem(last=False)
            self._discard(block)
            if runs and runs[-1][0] == inode and runs[-1][2] == index:
                runs[-1][2] += 1
            else:
                runs.append([inode, index, index + 1])
        for inode, first, stop in runs:
            self._evicted(inode, first * CACHE_BLOCK_BYTES, stop * CACHE_BLOCK_BYTES)

    def _discard(self, block: Block) -> None:
        buffer = block.buffer
        self.used_bytes -= len(buffer)
        if (
            len(buffer) == CACHE_BLOCK_BYTES
            and len(self._spare) < SPARE_BUFFERS_MAX
            and not has_views(buffer)
        ):
            self._spare.append(buffer)
