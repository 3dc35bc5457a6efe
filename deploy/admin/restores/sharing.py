"""Gives a new file the data of a file in a snapshot, and finds the data that two files share."""

from ....client.file_io.backend import Backend
from ....client.wholefile.delta.matching import find_remote
from ....fs.attributes import Attributes
from ....fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES, SHARED_CHUNKS_MAX
from ....fs.messages.meta import GetExtents, ShareData
from ....fs.snapshot_inodes import is_in_snapshot, is_in_trash
from ..leader.batching import RequestSender


def can_share(inode: int) -> bool:
    """Whether the files of a cluster can share the data of one of its inodes."""
    return is_in_snapshot(inode) and not is_in_trash(inode)


async def share(leader: RequestSender, source: Attributes, inode: int) -> Attributes:
    """Give an empty file the data and the size of ``source``. Returns its new attributes."""
    for first, count in await request_ranges(leader, source):
        reply = await leader.call(ShareData(inode, source.inode, first, first, count))
    return reply.attributes


async def request_ranges(leader: RequestSender, source: Attributes) -> list[tuple[int, int]]:
    """Divide a file into ranges (first chunk, count) of at most SHARED_CHUNKS_MAX stored chunks.
    Holes cost no request."""
    starts = [0]
    stored = 0
    offset = 0
    while source.stored_bytes > SHARED_CHUNKS_MAX * CHUNK_BYTES and offset < source.size:
        extents = await leader.call(GetExtents(source.inode, offset))
        for start, end in extents.ranges:
            for index in range(start // CHUNK_BYTES, -(-end // CHUNK_BYTES)):
                if stored and not stored % SHARED_CHUNKS_MAX:
                    starts.append(index)
                stored += 1
        offset = extents.until
    stops = [*starts[1:], -(-source.size // CHUNK_BYTES)]
    return [(first, stop - first) for first, stop in zip(starts, stops, strict=True)]


async def unshared_ranges(
    backend: Backend, first: Attributes, second: Attributes
) -> list[tuple[int, int]]:
    """The ranges (start, end) in which two files of one size may differ."""
    if first.size <= INLINE_MAX_BYTES:
        return [(0, first.size)]
    ours, theirs = [(await find_remote(backend, file.inode)).chunks for file in (first, second)]

    def is_shared(index: int) -> bool:
        """A layout lacks the replicas of a chunk whose pending truncation could not be applied."""
        chunk = ours.get(index)
        other = theirs.get(index)
        if chunk is None or other is None:
            return False
        return chunk.handle == other.handle and bool(chunk.replicas and other.replicas)

    inline = set() if ours and theirs else {0}
    indexes = sorted(index for index in {*ours, *theirs, *inline} if not is_shared(index))
    return [(index * CHUNK_BYTES, min(first.size, (index + 1) * CHUNK_BYTES)) for index in indexes]
