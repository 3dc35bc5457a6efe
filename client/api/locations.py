"""Tells which machines hold each range of a file, so that a scheduler can place tasks there."""

import os

from ...fs.limits import CHUNK_BYTES, LAYOUT_CHUNKS_MAX
from ...fs.messages.meta import GetLayout
from .async_file import checked_offset
from .opening import checked_file
from .paths import AnyPath
from .results import Location, Replica
from .tree import ConnectedTree


async def locations(
    tree: ConnectedTree, path: AnyPath, offset: int = 0, length: int = -1, *, holes: bool = True
) -> list[Location]:
    """The replicas of each chunk in a range of a file; with length -1, up to its end.

    The results cover the range in order and without gaps. Adjacent holes form one result. Without
    ``holes`` only chunks are returned, so a result without replicas is unreachable data.
    """
    offset = checked_offset(offset, os.fsdecode(path))
    place = await tree.walk(path)
    file = await checked_file(place, os.O_RDONLY)
    end = file.size if length < 0 else min(file.size, offset + length)
    if end <= offset:
        return []
    found: list[Location] = []
    chunks = range(offset // CHUNK_BYTES, -(-end // CHUNK_BYTES))
    for first in chunks[::LAYOUT_CHUNKS_MAX]:
        request = GetLayout(file.inode, first, min(LAYOUT_CHUNKS_MAX, chunks.stop - first), False)
        for chunk in (await place.cluster.vfs.core.meta.call(request)).chunks:
            start = max(offset, chunk.index * CHUNK_BYTES)
            if holes and offset < start:
                found.append(Location(offset, start - offset, ()))
            offset = min(end, (chunk.index + 1) * CHUNK_BYTES)
            replicas = tuple(
                Replica(replica.host, tuple(replica.addresses)) for replica in chunk.replicas
            )
            found.append(Location(start, offset - start, replicas))
    if holes and offset < end:
        found.append(Location(offset, end - offset, ()))
    return found
