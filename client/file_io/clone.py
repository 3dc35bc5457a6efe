"""Server-side copy_file_range(2): the chunkservers clone whole chunks.

A new chunk is reserved for each source chunk, each replica copies the chunk from its own disk, and
one Commit adds all new chunks to the file. The target range must be a hole; holes in the source
remain holes. Every other case, and every failure, raises NOT_SUPPORTED. The kernel then copies the
data through its page cache and reports any error.

The chunks of a source in a snapshot are not copied at all: the files share them (``ShareData``).
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.limits import (
    CHUNK_BYTES,
    CLONE_CHUNKS_MAX,
    CLONE_MIN_BYTES,
    CLONES_IN_FLIGHT_MAX,
    INLINE_MAX_BYTES,
    SHARED_CHUNKS_MAX,
)
from ...fs.messages.locations import ChunkLocation
from ...fs.messages.meta import Commit, Extents, NewChunk, ShareData
from ...fs.snapshot_inodes import is_in_snapshot, is_in_trash
from ..cache.intervals import IntervalSet
from .backend import Backend, extents, fetch_layout, under_locks
from .file import File
from .push import release_reservation
from .writer import Writer

log = logging.getLogger(__name__)

Fill = Callable[[ChunkLocation, int], Awaitable[None]]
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

    def can_share(self, source: File) -> bool:
        """Whether other files can share the chunks of a file."""
        return is_in_snapshot(source.inode) and not is_in_trash(source.inode)

    def smallest_range(self, source: File) -> int:
        """A shorter range is copied faster by the kernel. Sharing needs no space, so it is used for
        every file that has a chunk: a restore must succeed on full chunkservers."""
        return 1 if source.size > INLINE_MAX_BYTES and self.can_share(source) else CLONE_MIN_BYTES

    async def clone(
        self, source: File, source_offset: int, target: File, target_offset: int, length: int
    ) -> int:
        """Clone a range of ``source`` into ``target``. Returns its length: 0 past the source's end.

        Raises NOT_SUPPORTED if no part of the range can be cloned.
        """
        if source is not target:
            await self._writer.flush(source)
        async with self._writer.flushed(target):
            if self.can_share(source) and (
                shared := await self._share(source, source_offset, target, target_offset, length)
            ):
                return shared
            plan = await self._plan(source, source_offset, target, target_offset, length)
            if plan.length:
                try:
                    await self._execute(plan, target)
                except TideError as error:
                    log.info("inode %d is copied, not cloned: %s", source.inode, error)
                    raise _not_cloned(str(error)) from error
        return plan.length

    async def fill(self, target: File, size: int, chunks: Mapping[int, Fill]) -> None:
        """Atomically append chunks to a file that has no inline data and no other writer. The file
        grows to ``size``."""
        async with self._writer.flushed(target):
            base = 0 if target.inline is False else target.version
            await self._execute(_Plan(0, size, chunks, base), target)

    async def _clone(self, source: ChunkLocation, location: ChunkLocation, length: int) -> None:
        await self._backend.chunks.clone(location, source, length)

    async def _share(
        self, source: File, source_offset: int, target: File, target_offset: int, length: int
    ) -> int:
        """Return the length of the shared range; 0: the target has no hole for it. A refusal for a
        quota is final, since a copy would exceed the quota too."""
        rest = source.size - source_offset
        length = min(length, SHARED_CHUNKS_MAX * CHUNK_BYTES)
        length = rest if rest <= length else length - length % CHUNK_BYTES
        if length <= 0:
            return 0
        indexes = source_offset // CHUNK_BYTES, target_offset // CHUNK_BYTES
        request = ShareData(target.inode, source.inode, *indexes, -(-length // CHUNK_BYTES))
        target.check_not_lost()
        base = target.version
        try:
            reply = await under_locks(target, partial(self._backend.write_back.bypass, request))
        except TideError as error:
            if error.code is not Code.LAYOUT_CHANGED:
                raise
            return 0
        target.forget_layout()
        target.unsaved.forget_clean(target_offset, target_offset + length)
        target.see_own(reply.attributes, base)
        target.inline = False if reply.attributes.stored_bytes > INLINE_MAX_BYTES else None
        self._backend.absorb(reply.attributes, own=True)
        return length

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
        locations = await self._locations(source, source_offset, length, found)
        shift = (target_offset - source_offset) // CHUNK_BYTES
        chunks = {location.index + shift: partial(self._clone, location) for location in locations}
        base = before.attributes.data_version if before.inline else 0
        return _Plan(target_offset, length, chunks, base)

    async def _locations(
        self, source: File, offset: int, length: int, found: Extents
    ) -> list[ChunkLocation]:
        first = offset // CHUNK_BYTES
        count = -(-length // CHUNK_BYTES)
        reply = await fetch_layout(self._backend, source.inode, first, count)
        if reply.attributes.data_version != found.attributes.data_version:
            raise _not_cloned("the source is being changed")
        return reply.chunks

    # --- cloning ----------------------------------------------------------------------------

    async def _execute(self, plan: _Plan, target: File) -> None:
        reserved: dict[int, ChunkLocation] = {}
        try:
            await self._create_all(plan, target, reserved)
            await self._commit(plan, target, reserved)
        except BaseException:
            await self._release_reserved(target, reserved)
            raise

    async def _create_all(
        self, plan: _Plan, target: File, reserved: dict[int, ChunkLocation]
    ) -> None:
        """Reserve and fill the new chunks. Each reserved chunk is added to ``reserved``."""

        async def create(index: int) -> None:
            await self._create(plan, target, index, plan.chunks[index], reserved)

        # A cancelled call could leave a reservation that ``reserved`` lacks, so none releases it.
        await each(create, plan.chunks, CLONES_IN_FLIGHT_MAX, cancels=False)

    async def _create(
        self,
        plan: _Plan,
        target: File,
        index: int,
        source: Fill,
        reserved: dict[int, ChunkLocation],
    ) -> None:
        if index in target.writes.reserved:
            raise _not_cloned("there were attempts to write to the target")
        location = await self._writer.pusher.granted(target, index)
        if location is None or not location.fresh:
            raise _not_cloned(f"chunk {index} of the target was written meanwhile")
        reserved[index] = location
        length = min(CHUNK_BYTES, plan.offset + plan.length - index * CHUNK_BYTES)
        await source(location, length)

    async def _commit(self, plan: _Plan, target: File, reserved: dict[int, ChunkLocation]) -> None:
        end = plan.offset + plan.length
        chunks = [
            NewChunk(index, location.handle, location.version)
            for index, location in sorted(reserved.items())
        ]
        base = target.version
        request = Commit(target.inode, end, None, [], chunks, plan.inline_base, False)
        target.check_not_lost()
        reply = await self._backend.write_back.bypass(request, session=target.locks.session)
        for index in reserved:
            self._writer.pusher.unreserve(target, index)
            slot = target.layout.writable(index)
            if slot is not None:
                slot.mark_created()
        target.unsaved.forget_clean(plan.offset, end)
        target.see_own(reply.attributes, base)
        if chunks and target.version == reply.attributes.data_version:
            target.inline = False
        self._backend.absorb(reply.attributes, own=True)

    async def _release_reserved(self, target: File, reserved: dict[int, ChunkLocation]) -> None:
        """Release reserved chunks for good: a delayed clone would overwrite any data put in
        them."""
        for index, location in reserved.items():
            slot = target.layout.writable(index)
            if slot is not None:
                target.layout.forget_slot(slot)
            self._writer.pusher.unreserve(target, index)
            await release_reservation(self._backend, location.handle)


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
