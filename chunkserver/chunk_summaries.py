"""GetFingerprints and GetChunkRanges: chunk summaries that let a client skip data in a transfer."""

from functools import partial
from itertools import groupby

from ..fs.chunk_blocks import BLOCK_BYTES
from ..fs.errors import Code, TideError
from ..fs.fingerprints import SEED_END, Segment, split_segments
from ..fs.limits import CHUNK_BYTES, FINGERPRINTED_MAX_BYTES
from ..fs.messages.chunk import GetFingerprints
from .disks.stores import Stores


async def fingerprints(store: Stores, request: GetFingerprints) -> list[Segment]:
    """Return the segments of the range, up to the chunk's end. Raises INVALID or NOT_SUPPORTED."""
    offset, length = request.offset, request.length
    if not (0 <= length <= FINGERPRINTED_MAX_BYTES and 0 <= offset <= CHUNK_BYTES - length):
        raise TideError(Code.INVALID, f"fingerprints of {length} bytes at {offset} of a chunk")
    if not 0 <= request.seed < SEED_END:
        raise TideError(Code.INVALID, f"seed {request.seed} is out of range")
    return await split_segments(
        partial(store.read, request.handle), offset, offset + length, request.seed
    )


async def stored_ranges(store: Stores, handle: int) -> list[tuple[int, int]]:
    """Return the (start, end) of each run of blocks that are not holes."""
    # Once the lock is held, all writes at older versions are complete.
    async with store.loaded(handle) as chunk, chunk.lock:
        sums = list(chunk.sums)
    found, start = [], 0
    for is_stored, run in groupby(sums, key=bool):
        end = start + len(list(run)) * BLOCK_BYTES
        if is_stored:
            found.append((start, end))
        start = end
    return found
