"""Server-side copy_file_range(2): the chunkservers clone whole chunks.

A new chunk is reserved for each source chunk, each replica copies the chunk from its own disk, and
one Commit adds all new chunks to the file. The target range must be a hole; holes in the source
remain holes. Every other case, and every failure, raises NOT_SUPPORTED. The kernel then copies the
data through its page cache and reports any error.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

import trio

from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES, CLONE_CHUNKS_MAX, CLONE_MIN_BYTES, CLONES_IN_FLIGHT_MAX
from ...fs.messages.meta import Commit, Extents, NewChunk
from ...fs.messages.places import ChunkPlace
from ..cache.intervals import IntervalSet
from .backend import Backend, extents, fetch_layout
from .file import File
from .push import give_back
from .writeback import Writer

log = logging.getLogger(__name__)

Fill = Callable[[ChunkPlace, int], Awaitable[None]]
"""Makes the chunkservers fill a fresh chunk with at most the given number of bytes."""


class _Plan(NamedTuple):
    """What to clone. ``chunks`` maps each chunk index of the target to the function that fills
    it."""

    offset: int
    length: int
    chunks: Mapping[int, Fill]
    inline_base: int


class Cloner:
    """Clones ranges for all files of a mount."""

    def __init__(self, backend: Backend, writer: Writer) -> None:
        self._backend = backend
        self._writer = writer

    async def clone(
        self, source: File, source_offset: int, target: File, target_offset: int, length: int
    ) -> int:
        """Clone a range of ``source`` into ``target``. Returns its length: 0 past the source's end.

        Raises NOT_SUPPORTED if no part of the range can be cloned.
        """
        if source is not target:
            await self._writer.flush(source)
        async with self._writer.at_rest(target):
            plan = await self._plan(source, source_offset, target, target_offset, length)
            if plan.length:
                try:
                    await self._carry_out(plan, target)
                except TideError as error:
                    log.info("inode %d is copied, not cloned: %s", source.inode, error)
                    raise _not_cloned(str(error)) from error
        return plan.length

    async def fill(self, target: File, size: int, chunks: Mapping[int, Fill]) -> None:
        """Atomically append chunks to a file that has no inline data and no other writer. The file
        grows to ``size``."""
        async with self._writer.at_rest(target):
            base = 0 if target.inline is False else target.version
            await self._carry_out(_Plan(0, size, chunks, base), target)

    async def _clone(self, source: ChunkPlace, place: ChunkPlace, length: int) -> None:
        await self._backend.chunks.clone(place, source, length)

    # --- what can be cloned ------------------------------------------------------------------

    async def _plan(
        self, source: File, source_offset: int, target: File, target_offset: int, length: int
    ) -> _Plan:
        found = await extents(self._backend, source, source_offset)
        if found.inline and found.attributes.stored_bytes:
            raise _not_cloned("the source is small")
        source_size = found.attributes.size
        length = min(length, max(0, source_size - source_offset), CLONE_CHUNKS_MAX * CHUNK_BYTES)
        if not length:
            return _Plan(target_offset, 0, {}, 0)
        before = await extents(self._backend, target, target_offset)
        if before.inline and before.attributes.stored_bytes:
            raise _not_cloned("the target is small")
        length = _clonable(length, source_offset, source_size, target_offset, before)
        if length < CLONE_MIN_BYTES:
            raise _not_cloned("too little of the range can be cloned as whole chunks")
        places = await self._places(source, source_offset, length, found)
        shift = (target_offset - source_offset) // CHUNK_BYTES
        chunks = {place.index + shift: partial(self._clone, place) for place in places}
        base = before.attributes.data_version if before.inline else 0
        return _Plan(target_offset, length, chunks, base)

    async def _places(
        self, source: File, offset: int, length: int, found: Extents
    ) -> list[ChunkPlace]:
        first = offset // CHUNK_BYTES
        count = -(-length // CHUNK_BYTES)
        reply = await fetch_layout(self._backend, source.inode, first, count)
        if reply.attributes.data_version != found.attributes.data_version:
            raise _not_cloned("the source is being changed")
        return reply.chunks

    # --- cloning ----------------------------------------------------------------------------

    async def _carry_out(self, plan: _Plan, target: File) -> None:
        made: dict[int, ChunkPlace] = {}
        try:
            await self._make_all(plan, target, made)
            await self._commit(plan, target, made)
        except BaseException:
            await self._give_back(target, made)
            raise

    async def _make_all(self, plan: _Plan, target: File, made: dict[int, ChunkPlace]) -> None:
        """Reserve and fill the new chunks. Each reserved chunk is added to ``made``."""
        limit = trio.CapacityLimiter(CLONES_IN_FLIGHT_MAX)
        failures: list[TideError] = []

        async def make(index: int, source: Fill) -> None:
            async with limit:
                if failures:
                    return
                try:
                    await self._make(plan, target, index, source, made)
                except TideError as error:
                    failures.append(error)

        async with trio.open_nursery() as nursery:
            for index, source in plan.chunks.items():
                nursery.start_soon(make, index, source)
        if failures:
            raise failures[0]

    async def _make(
        self,
        plan: _Plan,
        target: File,
        index: int,
        source: Fill,
        made: dict[int, ChunkPlace],
    ) -> None:
        if index in target.reserved:
            raise _not_cloned("there were attempts to write to the target")
        place = await self._writer.pusher.granted(target, index)
        if place is None or not place.fresh:
            raise _not_cloned(f"chunk {index} of the target was written meanwhile")
        made[index] = place
        length = min(CHUNK_BYTES, plan.offset + plan.length - index * CHUNK_BYTES)
        await source(place, length)

    async def _commit(self, plan: _Plan, target: File, made: dict[int, ChunkPlace]) -> None:
        end = plan.offset + plan.length
        chunks = [
            NewChunk(index, place.handle, place.version) for index, place in sorted(made.items())
        ]
        base = target.version
        request = Commit(target.inode, end, None, [], chunks, plan.inline_base, False)
        target.check_not_lost()
        reply = await self._backend.meta.call(request, session=target.locked_in)
        for index in made:
            self._not_reserved(target, index)
            slot = target.layout.writable(index)
            if slot is not None:
                slot.made()
        target.forget_clean(plan.offset, end)
        target.see_own(reply.attributes, base)
        if chunks and target.version == reply.attributes.data_version:
            target.inline = False
        self._backend.absorb(reply.attributes, own=True)

    async def _give_back(self, target: File, made: dict[int, ChunkPlace]) -> None:
        """Release reserved chunks for good: a delayed clone would overwrite any data put in
        them."""
        for index, place in made.items():
            slot = target.layout.writable(index)
            if slot is not None:
                target.layout.forget_slot(slot)
            self._not_reserved(target, index)
            await give_back(self._backend, place.handle)

    def _not_reserved(self, target: File, index: int) -> None:
        held = target.reserved.pop(index, None)
        if held is not None:
            self._backend.meta.committed(target.inode, index, held.handle)


def _clonable(
    length: int, source_offset: int, source_size: int, target_offset: int, target: Extents
) -> int:
    """How many bytes can be cloned at these offsets: whole chunks, into a hole of the target. The
    last chunk may be partial if both source and target end with it."""
    end = target_offset + length
    stored = IntervalSet(target.ranges).within(target_offset, end)
    if stored:
        end = stored[0][0]
    if target.until < target.attributes.size:
        end = min(end, target.until)
    at_both_ends = (
        source_offset + end - target_offset >= source_size and end >= target.attributes.size
    )
    return max(0, (end if at_both_ends else end - end % CHUNK_BYTES) - target_offset)


def _not_cloned(why: str) -> TideError:
    return TideError(Code.NOT_SUPPORTED, f"cloning: {why}")
