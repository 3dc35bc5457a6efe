"""CloneChunk and AssembleChunk: create a chunk from parts of other chunks, local or remote.

The source verifies the data as it reads; the clone gets its own checksums. Like a copy, a clone is
staged in a separate file until it is complete and on stable storage. A crash therefore leaves the
whole clone or nothing, and the journal needs no record of it.

A clone is a prefix of one chunk. An assembled chunk consists of ranges of several, and is committed
only if its data matches the digest that the client computed from its own file, so a concurrent
change of a source is harmless.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, closing
from functools import partial

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.fingerprints import SEED_END, new_digest
from ...fs.ids import ChunkHandle, ChunkVersion
from ...fs.limits import ASSEMBLED_PARTS_MAX, CHUNK_BYTES, CONTAINER_PIECE_BYTES
from ...fs.limits import FRAME_PAYLOAD_MAX_BYTES as PIECE_BYTES
from ...fs.messages.chunk import AssembleChunk, CloneChunk, ReadChunk
from ...fs.messages.locations import ServerAddress
from ..disks.stores import Stores
from ..storage.staged_chunk import StagedChunk
from ..storage.store import stale_version
from ..validation import check_locations, check_new_chunk, check_sources
from .peers import PeerPool

Read = Callable[[int, int], Awaitable[Buffer]]
"""Reads (offset, length) from the source. A short result marks the end of the source."""

Committing = Callable[[], AbstractAsyncContextManager[None]]
"""Encloses the commit of a clone. Raises TideError if the commit is not allowed."""

DESTINATION_ERRORS = frozenset({Code.NO_SPACE, Code.BUSY})
"""Errors of the destination, which another source would not avoid."""

log = logging.getLogger(__name__)


async def clone_chunk(
    store: Stores, peers: PeerPool, server: int, request: CloneChunk, committing: Committing
) -> int:
    """Create the chunk durably on this ``server``, and return its digest.

    If all sources fail, raises the error of the last source. Also raises INVALID; NO_SPACE; raises
    BUSY while the same chunk is being created; STALE_VERSION if the local replica has
    another version.
    """
    _check(store, request)
    last = TideError(Code.NO_CHUNK, f"chunk {request.source_handle:016x}: no source was named")
    source = request.source_handle, request.source_version, request.sources
    for read in readers(store, peers, server, *source):
        try:
            fill = partial(_fill, request, read)
            space_bytes = _space_bytes(store, request)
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
    """Return a reader for each listed replica, the local one first. An unlisted replica may be
    stale."""
    return [
        partial(_read, store, handle, version)
        if location.server == server
        else partial(_fetch, peers, location, handle, version)
        for location in sorted(locations, key=lambda location: location.server != server)
    ]


async def _read(store: Stores, handle: int, version_min: int, offset: int, length: int) -> Buffer:
    store.served_version(handle, version_min)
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


async def assemble_chunk(
    store: Stores, peers: PeerPool, server: int, request: AssembleChunk, committing: Committing
) -> None:
    """Create the chunk durably on this ``server``. Raises LAYOUT_CHANGED if the sources do not have
    the expected data, and otherwise the errors of ``clone_chunk``."""
    _check_parts(request)
    check_version(store, request.handle, request.version)
    space_bytes = sum(part.length for part in request.parts)
    sources = [
        readers(store, peers, server, source.handle, source.version, source.replicas)
        for source in request.sources
    ]
    fill = partial(_fill_parts, request, sources)
    await create_chunk(store, request.handle, request.version, space_bytes, fill, committing)


def _check_parts(request: AssembleChunk) -> None:
    check_new_chunk(request.handle, request.version)
    check_sources(request.sources)
    if len(request.parts) > ASSEMBLED_PARTS_MAX:
        detail = f"{len(request.parts)} parts; the limit is {ASSEMBLED_PARTS_MAX}"
        raise TideError(Code.INVALID, detail)
    if not 0 <= request.seed < SEED_END:
        raise TideError(Code.INVALID, f"seed {request.seed} is out of range")
    for source in request.sources:
        if source.handle == request.handle or not source.replicas:
            raise TideError(Code.INVALID, f"chunk {source.handle:016x} cannot be a source")
    end = 0
    for part in request.parts:
        if not (
            part.length > 0
            and 0 <= part.source < len(request.sources)
            and 0 <= part.source_offset <= CHUNK_BYTES - part.length
            and end <= part.offset <= CHUNK_BYTES - part.length
        ):
            raise TideError(Code.INVALID, f"{part} is out of order, or not within a chunk")
        end = part.offset + part.length


async def _fill_parts(
    request: AssembleChunk, sources: list[list[Read]], staged: StagedChunk
) -> None:
    size = CONTAINER_PIECE_BYTES
    digest = new_digest(request.seed)
    piece = bytearray()
    piece_start = 0

    def add_piece() -> None:
        staged.add(memoryview(bytes(piece)))

    for part in request.parts:
        at = part.offset
        end = part.offset + part.length
        while at < end:
            await trio.lowlevel.checkpoint()
            if at >= piece_start + size:
                piece += bytes(size - len(piece))
                add_piece()
                piece.clear()
                piece_start += size
                continue
            length = min(end, piece_start + size) - at
            data = await _read_part(
                sources[part.source], part.source_offset + at - part.offset, length
            )
            digest.update(data)
            piece += bytes(at - piece_start - len(piece))
            piece += data
            at += length
    if digest.digest() != request.digest:
        raise _changed()
    add_piece()


async def _read_part(replicas: list[Read], offset: int, length: int) -> Buffer:
    """Read from the first replica that answers, and remove failed replicas from the list."""
    while True:
        try:
            data = await replicas[0](offset, length)
        except TideError as error:
            if len(replicas) == 1:
                raise
            log.info("reading the source of a chunk: %s", error)
            del replicas[0]
        else:
            if len(data) != length:
                raise _changed()
            return data


def _changed() -> TideError:
    return TideError(Code.LAYOUT_CHANGED, "the sources of a chunk do not have the expected bytes")
