"""AssembleChunk: creates a chunk from ranges of other chunks, local or remote.

The chunk is created like a clone (`clone_chunk.py`). It is committed only if its data matches the
digest that the client computed from its own file, so a concurrent change of a source is harmless.
"""

import logging
from functools import partial

import trio

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.fingerprints import SEED_END, new_digest
from ...fs.limits import ASSEMBLED_PARTS_MAX, CHUNK_BYTES, CONTAINER_PIECE_BYTES
from ...fs.messages.chunk import AssembleChunk
from ..disks.stores import Stores
from ..storage.staged_chunk import StagedChunk
from ..validation import check_new_chunk, check_sources
from .clone_chunk import Committing, Read, check_version, create_chunk, readers
from .peers import PeerPool

log = logging.getLogger(__name__)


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
    piece, piece_start = bytearray(), 0

    def add_piece() -> None:
        staged.add(memoryview(bytes(piece)))

    for part in request.parts:
        at, end = part.offset, part.offset + part.length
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
