"""Reads a whole chunk to find its damaged blocks."""

from collections.abc import Awaitable, Callable

import trio

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle
from ...fs.limits import CHUNK_BYTES, MIB
from .chunk import DamagedError
from .chunk_format import HEADER_OFFSET
from .store import Store

PIECE_BYTES = 1 * MIB


async def _no_pause(read_bytes: int) -> None:
    await trio.lowlevel.checkpoint()


async def damaged_blocks(
    store: Store, handle: int, pause: Callable[[int], Awaitable[None]] = _no_pause
) -> list[int]:
    """Read a chunk, and return the offsets of the blocks that do not match their checksums.

    A damaged header or a missing file yields HEADER_OFFSET. The store also reports the damage.
    ``pause`` is awaited after each piece, with its length. Raises NO_CHUNK or DEVICE_ERROR.
    """
    damaged: list[int] = []
    is_wrong = await store.inventory.load(ChunkHandle(handle))
    if is_wrong and store.entry(handle) is None:
        return [HEADER_OFFSET]
    try:
        await store.check_header(handle)
    except DamagedError as error:
        damaged.append(error.offset)
        if store.table.get(handle) is None or store.table.files.is_missing(ChunkHandle(handle)):
            return damaged  # nothing can be read without the header
    for start in range(0, CHUNK_BYTES, PIECE_BYTES):
        length = await _read(store, handle, start, PIECE_BYTES)
        await pause(PIECE_BYTES if length is None else length)
        if length is None:
            for offset in range(start, start + PIECE_BYTES, BLOCK_BYTES):
                if await _read(store, handle, offset, BLOCK_BYTES) is None:
                    damaged.append(offset)
        elif length < PIECE_BYTES:
            break
    return damaged


async def _read(store: Store, handle: int, offset: int, length: int) -> int | None:
    """Read a range, and return the number of bytes read, or None if a block is damaged."""
    try:
        return len(await store.read(handle, offset, length))
    except TideError as error:
        if error.code is not Code.BAD_CHECKSUM:
            raise
        return None
