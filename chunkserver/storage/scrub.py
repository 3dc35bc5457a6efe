"""Reads whole chunks to find damaged blocks. The scrub does so continuously, at a low rate."""

import logging
from collections.abc import Awaitable, Callable

import trio

from ...fs.chunk_blocks import BLOCK_BYTES
from ...fs.errors import Code, TideError
from ...fs.ids import ChunkHandle
from ...fs.limits import CHUNK_BYTES, MIB
from .chunk import DamagedError
from .store import Store

log = logging.getLogger(__name__)

PIECE_BYTES = 1 * MIB
ROUND_MIN_S = 3600.0
"""The minimum time from the start of one round to the start of the next."""


async def scrub(store: Store, bytes_per_s: int) -> None:
    """Read all chunks, round after round, until cancelled."""

    async def pause() -> None:
        await trio.sleep(PIECE_BYTES / bytes_per_s)

    await store.inventory.complete.wait()
    while True:
        next_round = trio.current_time() + ROUND_MIN_S
        for handle in sorted(store.table.index):
            try:
                await damaged_blocks(store, handle, pause)
            except TideError as error:
                if error.code is not Code.NO_CHUNK:
                    log.warning("scrub: %s", error)
        await trio.sleep_until(next_round)


async def damaged_blocks(
    store: Store, handle: int, pause: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
) -> list[int]:
    """Read a chunk, and return the offsets of the blocks that do not match their checksums.

    A damaged header or a missing file yields HEADER_OFFSET. The store also reports the damage.
    ``pause`` is awaited before each piece. Raises NO_CHUNK or DEVICE_ERROR.
    """
    damaged: list[int] = []
    try:
        await store.check_header(handle)
    except DamagedError as error:
        damaged.append(error.offset)
        if store.table.get(handle) is None or store.table.files.is_missing(ChunkHandle(handle)):
            return damaged  # nothing can be read without the header
    for start in range(0, CHUNK_BYTES, PIECE_BYTES):
        await pause()
        length = await _read(store, handle, start, PIECE_BYTES)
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
