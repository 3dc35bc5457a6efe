"""Creates holes for fallocate(2) and finds them for lseek(2).

The metaserver deletes whole chunks; partial chunks are overwritten with zeros. After a crash
between the two steps, each byte is either unchanged or zero.
"""

import os
from collections.abc import Awaitable, Callable
from functools import partial

from ...fs.errors import Code, TideError
from ...fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES, WRITE_BEHIND_BYTES
from ...fs.messages.meta import Punch
from ..cache.intervals import IntervalSet, Range
from .backend import Backend, extents, under_locks
from .file import File
from .writer import Writer

ZEROS = memoryview(bytes(WRITE_BEHIND_BYTES))


class Holes:
    """Creates and finds holes in all files of a mount."""

    def __init__(
        self,
        backend: Backend,
        writer: Writer,
        acquire_write_lease: Callable[[File], Awaitable[None]],
        *,
        trusts_size: bool,
    ) -> None:
        """``acquire_write_lease`` returns when a file may be written. ``trusts_size``: the mode
        allows calls to rely on the cached size."""
        self._trusts_size = trusts_size
        self._acquire_write_lease = acquire_write_lease
        self._backend = backend
        self._writer = writer

    # --- creating holes -----------------------------------------------------------------------

    async def punch(self, file: File, start: int, end: int) -> None:
        """Zero the bytes ``start`` to ``end - 1``, up to the end of the file."""
        # If the cached size is too large, the zeros extend the file.
        if self._trusts_size and self._lies_within_one_chunk(file, start, end):
            await self._write_zeros(file, start, end)
            return
        length = await self._punch(file, start, end)
        if end < length:
            for begin, stop in _edges(start, end):
                if await self._is_stored(file, begin, stop):
                    await self._write_zeros(file, begin, stop)

    def _lies_within_one_chunk(self, file: File, start: int, end: int) -> bool:
        """Whether the range is a part of one chunk that is known to be stored."""
        end = min(end, file.size)
        index = start // CHUNK_BYTES
        begins = start % CHUNK_BYTES == 0
        ends = end % CHUNK_BYTES == 0 or end == file.size
        return (
            start < end <= (index + 1) * CHUNK_BYTES
            and not (begins and ends)
            and file.inline is False
            and file.layout.known(index)
            and file.layout.readable(index) is not None
        )

    async def _punch(self, file: File, start: int, end: int) -> int:
        """Have the metaserver delete whole chunks. Returns the size of the file."""
        async with self._writer.flushed(file):
            file.check_not_lost()
            base = file.version
            request = Punch(file.inode, start, end, 0)
            reply = await under_locks(file, partial(self._backend.write_back.bypass, request))
            attributes = reply.attributes
            file.forget_layout()
            file.unsaved.punch(start, end)
            file.see_own(attributes, base)
            # A file without chunks is inline again.
            file.inline = False if attributes.stored_bytes > INLINE_MAX_BYTES else None
            self._backend.absorb(attributes, own=True)
        return attributes.size

    async def _is_stored(self, file: File, start: int, end: int) -> bool:
        """Whether a part of the range is stored."""
        reply = await extents(self._backend, file, start)
        return not reply.inline and any(begin < end for begin, _ in reply.ranges)

    async def _write_zeros(self, file: File, start: int, end: int) -> None:
        """Write zeros without changing the size."""
        while start < min(end, file.size):
            length = WRITE_BEHIND_BYTES - start % WRITE_BEHIND_BYTES
            if not self._writer.has_space(file, length):
                await self._writer.wait_space(file, length)
            await self._acquire_write_lease(file)  # it can be recalled at every earlier step
            stop = min(start + length, end, file.size)
            if start < stop:
                file.write(start, ZEROS[: stop - start], self._backend.clock.wall_ns())
                self._writer.written(file, start)
            start += length

    # --- finding holes ------------------------------------------------------------------------

    async def seek(self, file: File, offset: int, whence: int) -> int:
        """Find the start of the next data or hole at or after ``offset``.

        Raises NO_SUCH_POSITION past the end of the file, or if no data follows. A hole is at least
        as large as a chunk, except for the implicit hole at the end of every file.
        """
        at = offset
        while True:
            reply = await extents(self._backend, file, at)
            if offset >= file.size:
                break
            whole = reply.until >= reply.attributes.size
            until = file.size if whole else min(reply.until, file.size)
            data = file.unsaved.pinned_ranges() if file.has_changes else IntervalSet()
            for start, end in reply.ranges:
                data.add(start, end)
            found = _first(data, at, until, whence)
            if found is not None:
                return found
            if until >= file.size:
                if whence == os.SEEK_HOLE:
                    return file.size
                break
            at = until
        raise TideError(Code.NO_SUCH_POSITION, f"inode {file.inode}, at {offset}")


def _edges(start: int, end: int) -> list[Range]:
    """The parts of a range that cover a chunk only partially."""
    first = -(-start // CHUNK_BYTES) * CHUNK_BYTES
    stop = end // CHUNK_BYTES * CHUNK_BYTES
    if stop < first:
        return [(start, end)]
    return [(begin, until) for begin, until in ((start, first), (stop, end)) if begin < until]


def _first(data: IntervalSet, start: int, end: int, whence: int) -> int | None:
    """The first offset of data or of a hole in the range, according to ``whence``; or None."""
    found = data.within(start, end) if whence == os.SEEK_DATA else data.gaps(start, end)
    return found[0][0] if found else None
