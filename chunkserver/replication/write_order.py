"""The order of writes to each chunk, and a cache of replies for repeated requests. Pure.

Within one version of a chunk the primary numbers the writes from 1, and every replica takes them in
that order without gaps (GFS, section 3.1: serial numbers in lease order). A replica that was
restarted or missed a write cannot tell what came before. It takes no more writes at that version;
the next grant, with a new version, brings all replicas together again.

A write may carry a fencing token: the token of the lock under which its client writes. After a
write with a higher token it is refused (Chubby, section 2.4). Tokens count for one version only. So
no replica refuses a write that its primary took, because the primary has seen every write at that
version. A write at an older version is refused anyway; there the token only tells the reason.
"""

from collections import OrderedDict
from typing import Generic, TypeVar

import msgspec

from ...fs.errors import Code, TideError

T = TypeVar("T")

CHUNKS_MAX = 1 << 17
ANSWERS_MAX = 1 << 14


class _ChunkOrder(msgspec.Struct, gc=False):
    version: int
    next_serial: int
    fence: int = 0
    """The highest fencing token at this version."""
    fence_before: int = 0
    """The highest fencing token at earlier versions, as far as it is known."""


_NONE = _ChunkOrder(0, 0)


class WriteOrder:
    """The next serial number of each chunk.

    The table is bounded. A chunk that was dropped from it is treated as after a restart.
    """

    def __init__(self) -> None:
        self._chunks: OrderedDict[int, _ChunkOrder] = OrderedDict()

    def begin(self, handle: int, version: int) -> None:
        """The chunk has a new version, and there was no write at it yet."""
        before = self._chunks.pop(handle, _NONE)
        self._chunks[handle] = _ChunkOrder(version, 1, 0, max(before.fence, before.fence_before))
        if len(self._chunks) > CHUNKS_MAX:
            self._chunks.popitem(last=False)

    def begin_unless_known(self, handle: int, version: int) -> None:
        """Like ``begin``, but nothing when writes at that version are already counted."""
        order = self._chunks.get(handle)
        if order is None or order.version != version:
            self.begin(handle, version)

    def end(self, handle: int) -> None:
        """Take no more writes: the chunk was deleted, or this replica missed a write."""
        self._chunks.pop(handle, None)

    def check_fence(self, handle: int, version: int, fence: int) -> None:
        """FENCED when a write at ``version`` has a lower token than an earlier write.

        The error detail ends with the highest token.
        """
        order = self._chunks.get(handle, _NONE)
        seen = order.fence if version <= order.version else 0
        if version < order.version:
            seen = max(seen, order.fence_before)
        if 0 < fence < seen:
            raise TideError(
                Code.FENCED,
                f"chunk {handle:016x}: a write with token {fence} came after one with: {seen}",
            )

    def take(self, handle: int, version: int, serial: int, fence: int = 0) -> int:
        """Count one write and return its serial number. OUT_OF_ORDER when ``serial`` is not the
        next number.

        ``serial`` 0 is always accepted: this server is the primary, and assigns the number.
        """
        order = self._chunks.get(handle)
        if order is None or order.version != version:
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {handle:016x} version {version:x}: this replica does not know which"
                " writes came before; it waits for a new grant",
            )
        self._chunks.move_to_end(handle)
        expected = order.next_serial
        if serial and serial != expected:
            raise TideError(
                Code.OUT_OF_ORDER,
                f"chunk {handle:016x} version {version:x}: write {serial} came, {expected} is next",
            )
        order.next_serial += 1
        if fence:
            order.fence = max(order.fence, fence)
        return expected


class ReplyCache(Generic[T]):
    """The outcome of recent writes by client and request: a repetition gets the first reply."""

    def __init__(self, count_max: int = ANSWERS_MAX) -> None:
        self._replies: OrderedDict[tuple[int, ...], T] = OrderedDict()
        self._count_max = count_max
        self.get = self._replies.get
        """The entry for a key; None when there is none (any more)."""

    def put(self, key: tuple[int, ...], answer: T) -> None:
        """Add an entry, and drop the oldest when there are too many."""
        self._replies[key] = answer
        if len(self._replies) > self._count_max:
            self._replies.popitem(last=False)
