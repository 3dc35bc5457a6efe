"""Allocates a range for fallocate(2) by writing zeros, which charges quotas and takes the space.

Zeros must not replace data. The caller excludes this mount's writes, and the appends and
allocations of other mounts. In a mode with leases, the holes are found under the write lease, and
again whenever that has been recalled.
"""

from collections.abc import Awaitable, Callable

from ...fs.errors import Code, TideError
from ...fs.limits import WRITE_BEHIND_BYTES
from ...fs.messages.meta import GetSpace
from ..cache.intervals import IntervalSet, Range
from .backend import Backend, extents
from .file import File
from .holes import ZEROS
from .writer import Writer


class Allocation:
    """One call of fallocate(2)."""

    def __init__(
        self, backend: Backend, writer: Writer, file: File, ready: Callable[[], Awaitable[int]]
    ) -> None:
        """``ready`` returns when the file may be written, with the number of the write lease."""
        self._backend = backend
        self._writer = writer
        self._file = file
        self._ready = ready

    async def check_fits(self, length: int, stored_bytes: int) -> None:
        """Raise NO_SPACE or OVER_QUOTA before a hopeless call takes all the space that is left."""
        space = await self._backend.meta.call(GetSpace(self._file.inode))
        # Chunkservers that are restarting count as full. The first write tells the difference.
        is_known = space.by_quota or space.free_bytes > 0
        if is_known and length - stored_bytes > space.free_bytes and not space.grows_soon:
            raise TideError(
                Code.OVER_QUOTA if space.by_quota else Code.NO_SPACE,
                f"{length} bytes for inode {self._file.inode}: {space.free_bytes} are free",
            )

    async def fill_holes(self, start: int, end: int) -> None:
        """Write zeros to the parts of a range that store nothing. The caller commits them."""
        while start < end:
            await self._writer.flush(self._file)
            lease = await self._ready()
            hole_start, hole_end = await self._next_hole(start, end)
            start = await self.write_zeros(hole_start, hole_end, lease)

    async def _next_hole(self, start: int, end: int) -> Range:
        """The first hole in a range, or an empty range at which the search continues."""
        reply = await extents(self._backend, self._file, start)
        until = end if reply.until >= reply.attributes.size else min(end, reply.until)
        return next(iter(IntervalSet(reply.ranges).gaps(start, until)), (until, until))

    async def write_zeros(self, start: int, end: int, lease: int | None = None) -> int:
        """Write zeros until ``end``, or until the write ``lease`` has ended. Returns the offset
        that was reached. The caller commits them."""
        file = self._file
        while start < end:
            length = min(end - start, WRITE_BEHIND_BYTES - start % WRITE_BEHIND_BYTES)
            if file.writes.failure is not None:
                await self._writer.flush(file)  # raises the error if it persists
            await self._writer.wait_to_buffer(file, length)
            if await self._ready() != lease and lease is not None:
                break
            file.write(start, ZEROS[:length], self._backend.clock.wall_ns())
            self._writer.written(file, start)
            start += length
        return start
