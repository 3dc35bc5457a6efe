"""Finds the files whose last available replica is on given servers."""

from collections.abc import Iterable, Iterator

import trio

from ..state.machine import State
from .locations import Chunkservers

CHUNKS_PER_SLICE = 500
"""The number of chunks to process before yielding to other tasks."""


async def files_only_on(state: State, servers: Chunkservers, leaving: Iterable[int]) -> list[int]:
    """The inodes of files with a chunk that is available on no server outside ``leaving``. A server
    that has not reported to this leader may hold any chunk."""
    leaving_ids = set(leaving)
    found: set[int] = set()
    for count, handle in enumerate(_suspects(state, servers, leaving_ids)):
        chunk = state.chunk(handle)
        if chunk is not None and all(
            holder.server in leaving_ids for holder in servers.good(handle, chunk.version)
        ):
            found.add(chunk.inode)
        if count % CHUNKS_PER_SLICE == 0:
            await trio.lowlevel.checkpoint()
    return sorted(found)


def _suspects(state: State, servers: Chunkservers, leaving_ids: set[int]) -> Iterator[int]:
    """The chunks that these servers hold or may hold. Chunks added meanwhile are not on them."""
    known = [servers.get(number) for number in leaving_ids]
    if all(server is not None and server.reported for server in known):
        for server in known:
            assert server is not None
            yield from server.replicas.handles.copy()
        return
    last, is_over = 0, False
    while not is_over:
        some, last = state.tables.chunks.some(last, CHUNKS_PER_SLICE)
        yield from (handle for handle, _ in some)
        is_over = not last
