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
from ..storage.staged_chunk import StagedChunk
from ..storage.store import Store, stale_version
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
    store: Store,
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
    for read in _sources(store, peers, server, request):
        try:
            return await _make(store, request, read, committing)
        except TideError as error:
            if error.code in OF_THE_CLONE:
                raise
            log.info(
                "cloning chunk %016x into %016x: %s", request.source_handle, request.handle, error
            )
            last = error
    raise last


def _check(store: Store, request: CloneChunk) -> None:
    if not 0 <= request.length <= CHUNK_BYTES:
        raise TideError(Code.INVALID, f"a clone of {request.length} bytes of a chunk")
    check_new_chunk(request.handle, request.version)
    check_places(request.sources)
    if request.handle == request.source_handle:
        raise TideError(Code.INVALID, f"chunk {request.handle:016x} cannot be its own clone")
    _check_version(store, request)


def _check_version(store: Store, request: CloneChunk) -> None:
    """Only a grant raises the version of a chunk."""
    version = store.version(request.handle)
    if version is not None and version != request.version:
        raise stale_version(request.handle, version, f"{request.version:x}")


def _sources(store: Store, peers: PeerPool, server: int, request: CloneChunk) -> list[Read]:
    """The named sources, this server first. Other replicas may have lost bytes in a crash."""
    places = sorted(request.sources, key=lambda place: place.server != server)
    return [
        partial(_read, store, request)
        if place.server == server
        else partial(_fetch, peers, request, place)
        for place in places
    ]


async def _read(store: Store, request: CloneChunk, offset: int, length: int) -> Buffer:
    handle, version = request.source_handle, store.version(request.source_handle)
    if version is None:
        raise TideError(Code.NO_CHUNK, f"chunk {handle:016x}")
    if version < request.source_version:
        raise stale_version(handle, version, f"at least {request.source_version:x}")
    return await store.read(handle, offset, length)


async def _fetch(
    peers: PeerPool, request: CloneChunk, place: ServerPlace, offset: int, length: int
) -> Buffer:
    question = ReadChunk(request.source_handle, request.source_version, offset, length)
    return (await peers.exchange(place, question))[1]


def _room_bytes(store: Store, request: CloneChunk) -> int:
    """An upper limit for the bytes that the clone stores."""
    source = store.table.entry(request.source_handle)
    return request.length if source is None else min(request.length, source.stored_bytes)


async def _make(store: Store, request: CloneChunk, read: Read, committing: Committing) -> int:
    store.check_room(_room_bytes(store, request))
    staged = store.stage(ChunkHandle(request.handle), ChunkVersion(request.version))
    try:
        await _fill(store, request, read, staged)
        digest = staged.digest()
        await staged.sync()  # first, because a snapshot waits for the commit
        async with committing():
            _check_version(store, request)
            await staged.commit()
        return digest
    finally:
        staged.close()


async def _fill(store: Store, request: CloneChunk, read: Read, staged: StagedChunk) -> None:
    for offset in range(0, request.length, PIECE_BYTES):
        wanted = min(PIECE_BYTES, request.length - offset)
        piece = memoryview(await read(offset, wanted))[:wanted]
        store.check_room(len(piece))
        staged.add(piece)
        if len(piece) < wanted:
            return  # the rest is a hole
