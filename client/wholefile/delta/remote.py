"""Reads one version of a file on the chunkservers for a delta transfer.

Nothing is retried or cached: after a failure the whole file is transferred instead.
"""

from __future__ import annotations

from ....fs.errors import Code, TideError
from ....fs.fingerprints import Segment, unpack_segments
from ....fs.limits import (
    CHUNK_BYTES,
    CONTAINER_PIECES_IN_FLIGHT,
    FINGERPRINTED_MAX_BYTES,
    LAYOUT_CHUNKS_MAX,
)
from ....fs.messages.locations import ChunkLocation
from ....fs.messages.meta import GetExtents
from ...cache.intervals import IntervalSet, Range
from ...file_io.backend import Backend, fetch_layout
from ..workers import together
from .probes import PROBE_BYTES, PROBES_MAX, Sample, positions


class RemoteFile:
    """A remote file, created by ``find_remote``. ``chunks``: by index; empty for inline data."""

    def __init__(
        self, backend: Backend, size: int, version: int, chunks: list[ChunkLocation]
    ) -> None:
        self._servers = backend.chunks
        self.size = size
        self.version = version
        self.chunks = {
            location.index: location for location in chunks if location.index * CHUNK_BYTES < size
        }

    def _range(self, index: int) -> Range:
        return index * CHUNK_BYTES, min(self.size, (index + 1) * CHUNK_BYTES)

    @property
    def chunk_ranges(self) -> list[Range]:
        """The range of each chunk in the file."""
        return [self._range(index) for index in sorted(self.chunks)]

    async def stored(self) -> IntervalSet:
        """The ranges that are not holes, by blocks."""
        found = IntervalSet()

        async def query(location: ChunkLocation) -> None:
            first, last = self._range(location.index)
            for start, end in await self._servers.stored_ranges(location):
                found.add(first + max(0, start), min(last, first + end))

        await together(query, self.chunks.values(), CONTAINER_PIECES_IN_FLIGHT)
        return found

    async def sample(self, ranges: list[Range]) -> Sample:
        """Probes from these ranges, which are within chunks of the file."""
        sample = Sample(self.size)

        async def read(offset: int) -> None:
            index, within = divmod(offset, CHUNK_BYTES)
            length = min(PROBE_BYTES, CHUNK_BYTES - within)
            found = await self._servers.read(self.chunks[index], within, length)
            sample.add(offset, b"".join(found))

        await together(read, positions(ranges), PROBES_MAX)
        return sample

    async def segments(self, seed: int) -> list[Segment]:
        """The segments of all chunks, in order. None of them crosses the end of a chunk."""
        found: dict[int, list[Segment]] = {}

        async def query(location: ChunkLocation) -> None:
            found[location.index] = await self._segments_of(location, seed)

        await together(query, self.chunks.values(), CONTAINER_PIECES_IN_FLIGHT)
        return [segment for index in sorted(found) for segment in found[index]]

    async def _segments_of(self, location: ChunkLocation, seed: int) -> list[Segment]:
        first, last = self._range(location.index)
        found: list[Segment] = []
        start = first
        while True:
            end = min(last, start + FINGERPRINTED_MAX_BYTES)
            packed = await self._servers.fingerprints(location, start - first, end - start, seed)
            more = unpack_segments(packed, start)
            if more and more[-1].end > end:
                raise TideError(Code.MALFORMED, f"too many segments of chunk {location.handle:x}")
            found += more
            if end == last or not more or more[-1].end < end:
                return found
            start = found.pop().start  # its boundary is the end of the request, not content-defined


async def find_remote(backend: Backend, inode: int) -> RemoteFile:
    """The current version of a file; LAYOUT_CHANGED if it changes meanwhile."""
    layout = await fetch_layout(backend, inode, 0, LAYOUT_CHUNKS_MAX)
    size, version = layout.attributes.size, layout.attributes.data_version
    chunks = list(layout.chunks)
    at = LAYOUT_CHUNKS_MAX * CHUNK_BYTES
    while at < size:
        extents = await backend.meta.call(GetExtents(inode, at))
        versions = {extents.attributes.data_version}
        for start, end in [] if extents.inline else extents.ranges:
            stop = -(-end // CHUNK_BYTES)
            for first in range(start // CHUNK_BYTES, stop, LAYOUT_CHUNKS_MAX):
                count = min(LAYOUT_CHUNKS_MAX, stop - first)
                layout = await fetch_layout(backend, inode, first, count)
                versions.add(layout.attributes.data_version)
                chunks += layout.chunks
        if versions != {version}:
            raise TideError(Code.LAYOUT_CHANGED, f"inode {inode} is being changed")
        at = max(extents.until, at + 1)
    return RemoteFile(backend, size, version, chunks)
