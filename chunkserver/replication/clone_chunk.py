"""CloneChunk: creates a chunk from a prefix of another chunk, local or remote.

The source verifies the data as it reads; the clone gets its own checksums. Like a copy, a clone is
staged in a separate file until it is complete and on stable storage. A crash therefore leaves the
whole clone or nothing, and the journal needs no record of it.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, closing
from functools import partial

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.limits import CHUNK_BYTES
from ...fs.limits import FRAME_PAYLOAD_MAX_BYTES as PIECE_BYTES
from ...fs.messages.chunk import CloneChunk, ReadChunk
from ...fs.messages.locations import ServerAddress
from ..disks.stores import Stores
from ..storage.staged_chunk import StagedChunk
from ..storage.store import stale_version
from ..validation import check_locations, check_new_chunk
from .peers import PeerPool

log = logging.getLogger(__name__)

Read = Callable[[int, int], Awaitable[Buffer]]
"""Reads (offset, length) from the source. A short result marks the end of the source."""

Committing = Callable[[], AbstractAsyncContextManager[None]]
"""Encloses the commit of a clone. Raises TideError if the commit is not allowed."""

DESTINATION_ERRORS = frozenset({Code.NO_SPACE, Code.BUSY})
"""Errors of the destination, which another source would not avoid."""


async def clone_chunk(
    store: Stores, peers: PeerPool, server: int, request: CloneChunk, committing: Committing
) -> int:
    """Create the chunk durably on this ``server``, and return its digest.

    If all sources fail, raises the error of the last source. Also raises INVALID; NO_SPACE; BUSY
    while the same chunk is being created; STALE_VERSION if the local replica has another version.
    """
    _check(store, request)
    last = TideError(Code.NO_CHUNK, f"chunk {request.source_handle:016x}: no source was named")
    source = request.source_handle, request.source_version, request.sources
    for read in readers(store, peers, server, *source):
        try:
            fill, space_bytes = partial(_fill, request, read), _space_bytes(store, request)
            return await create_chunk(
                store, request.handle, request.version, space_bytes, fill, committing
            )
        except TideError as error:
            if error.code in DESTINATION_ERRORS:
                raise
            log.info(
                "cloning chunk %016x into %016x: %s", request.source_handle, request.handle, error
            )
            last = error
    raise last


def _check(store: Stores, request: CloneChunk) -> None:
    if not 0 <= request.length <= CHUNK_BYTES:
        raise TideError(Code.INVALID, f"a clone of {request.length} bytes of a chunk")
    check_new_chunk(request.handle, request.version)
    check_locations(request.sources)
    if request.handle == request.source_handle:
        raise TideError(Code.INVALID, f"chunk {request.handle:016x} cannot be its own clone")
    check_version(store, request.handle, request.version)


def check_version(store: Stores, handle: int, version: int) -> None:
    """Raise STALE_VERSION if a local replica has another version: only a grant may raise it."""
    local_version = store.version(handle)
    if local_version is not None and local_version != version:
        raise stale_version(handle, local_version, f"{version:x}")


def readers(
    store: Stores,
    peers: PeerPool,
    server: int,
    handle: int,
    version: int,
    locations: list[ServerAddress],
) -> list[Read]:
    """Return a reader for each listed replica, the local one first. An unlisted replica may have
    lost data in a crash."""
    return [
        partial(_read, store, handle, version)
        if location.server == server
        else partial(_fetch, peers, location, handle, version)
        for location in sorted(locations, key=lambda location: location.server != server)
    ]


async def _read(store: Stores, handle: int, version_min: int, offset: int, length: int) -> Buffer:
    store.recent_version(handle, version_min)
    return await store.read(handle, offset, length)


async def _fetch(
    peers: PeerPool, location: ServerAddress, handle: int, version: int, offset: int, length: int
) -> Buffer:
    return (await peers.exchange(location, ReadChunk(handle, version, offset, length)))[1]


def _space_bytes(store: Stores, request: CloneChunk) -> int:
    """Return an upper bound for the space that the clone occupies."""
    source = store.entry(request.source_handle)
    return request.length if source is None else min(request.length, source.stored_bytes)


async def create_chunk(
    store: Stores,
    handle: int,
    version: int,
    space_bytes: int,
    fill: Callable[[StagedChunk], Awaitable[None]],
    committing: Committing,
) -> int:
    """Create a chunk durably from the data that ``fill`` adds, and return its digest."""
    staged = store.stage(ChunkHandle(handle), ChunkVersion(version), space_bytes)
    with closing(staged):
        await fill(staged)
        digest = staged.digest()
        await staged.sync()  # sync early, because a snapshot waits for the commit
        async with committing():
            check_version(store, handle, version)
            await staged.commit()
        return digest


async def _fill(request: CloneChunk, read: Read, staged: StagedChunk) -> None:
    for offset in range(0, request.length, PIECE_BYTES):
        wanted = min(PIECE_BYTES, request.length - offset)
        piece = memoryview(await read(offset, wanted))[:wanted]
        staged.add(piece)
        if len(piece) < wanted:
            return  # the rest is a hole
