"""CloneChunk: make a new chunk from the first bytes of another one, stored here or elsewhere.

The source checks the bytes when it reads them; the clone gets checksums of its own. Like a copy, a
clone is a separate file until it is complete and on stable storage. So a crash leaves the whole
clone or nothing, and the journal needs no record of it.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.limits import CHUNK_BYTES
from ...fs.limits import FRAME_PAYLOAD_MAX_BYTES as PIECE_BYTES
from ...fs.messages.chunk import CloneChunk, ReadChunk
from ...fs.messages.places import ServerPlace
from ..disks.stores import Stores
from ..storage.staged_chunk import StagedChunk
from ..storage.store import stale_version
from ..validation import check_new_chunk, check_places
from .peers import PeerPool

log = logging.getLogger(__name__)

Read = Callable[[int, int], Awaitable[Buffer]]
"""Reads bytes of the source: offset, length. Fewer bytes: the source ends there."""

Committing = Callable[[], AbstractAsyncContextManager[None]]
"""Encloses the step that makes the clone a chunk. It raises TideError if that is not allowed."""

OF_THE_CLONE = frozenset({Code.NO_SPACE, Code.BUSY})
"""Errors of this server, not of the source: another source would not help."""


async def clone_chunk(
    store: Stores,
    peers: PeerPool,
    server: int,
    request: CloneChunk,
    committing: Committing = nullcontext,
) -> int:
    """Make the new chunk on this ``server``, on stable storage, and return its digest.

    When all sources fail, the error of the last one is raised. INVALID; BUSY while the same chunk
    is being made; NO_SPACE; STALE_VERSION when the chunk exists here at another version.
    """
    _check(store, request)
    last = TideError(Code.NO_CHUNK, f"chunk {request.source_handle:016x}: no source was named")
    source = request.source_handle, request.source_version, request.sources
    for read in readers(store, peers, server, *source):
        try:
            fill, space_bytes = partial(_fill, request, read), _space_bytes(store, request)
            return await make_chunk(
                store, request.handle, request.version, space_bytes, fill, committing
            )
        except TideError as error:
            if error.code in OF_THE_CLONE:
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
    check_places(request.sources)
    if request.handle == request.source_handle:
        raise TideError(Code.INVALID, f"chunk {request.handle:016x} cannot be its own clone")
    check_version(store, request.handle, request.version)


def check_version(store: Stores, handle: int, version: int) -> None:
    """Only a grant raises the version of a chunk."""
    here = store.version(handle)
    if here is not None and here != version:
        raise stale_version(handle, here, f"{version:x}")


def readers(
    store: Stores,
    peers: PeerPool,
    server: int,
    handle: int,
    version: int,
    places: list[ServerPlace],
) -> list[Read]:
    """The named replicas, this server first. Other replicas may have lost bytes in a crash."""
    return [
        partial(_read, store, handle, version)
        if place.server == server
        else partial(_fetch, peers, place, handle, version)
        for place in sorted(places, key=lambda place: place.server != server)
    ]


async def _read(store: Stores, handle: int, version_min: int, offset: int, length: int) -> Buffer:
    version = store.version(handle)
    if version is None:
        raise TideError(Code.NO_CHUNK, f"chunk {handle:016x}")
    if version < version_min:
        raise stale_version(handle, version, f"at least {version_min:x}")
    return await store.read(handle, offset, length)


async def _fetch(
    peers: PeerPool, place: ServerPlace, handle: int, version: int, offset: int, length: int
) -> Buffer:
    return (await peers.exchange(place, ReadChunk(handle, version, offset, length)))[1]


def _space_bytes(store: Stores, request: CloneChunk) -> int:
    """An upper limit for the bytes that the clone stores."""
    source = store.entry(request.source_handle)
    return request.length if source is None else min(request.length, source.stored_bytes)


async def make_chunk(
    store: Stores,
    handle: int,
    version: int,
    space_bytes: int,
    fill: Callable[[StagedChunk], Awaitable[None]],
    committing: Committing,
) -> int:
    """Make a chunk on stable storage with the bytes that ``fill`` adds; its digest."""
    staged = store.stage(ChunkHandle(handle), ChunkVersion(version), space_bytes)
    try:
        await fill(staged)
        digest = staged.digest()
        await staged.sync()  # first, because a snapshot waits for the commit
        async with committing():
            check_version(store, handle, version)
            await staged.commit()
        return digest
    finally:
        staged.close()


async def _fill(request: CloneChunk, read: Read, staged: StagedChunk) -> None:
    for offset in range(0, request.length, PIECE_BYTES):
        wanted = min(PIECE_BYTES, request.length - offset)
        piece = memoryview(await read(offset, wanted))[:wanted]
        staged.add(piece)
        if len(piece) < wanted:
            return  # the rest is a hole
