"""Finds the segments of a wanted file that a basis has, too.

Before two files are fingerprinted, a cheap test guesses whether they have data in common.
A few short *probes* of one file are searched for in the other, near the same distance from the
start and from the end. A wrong guess costs time or bandwidth, never correctness.

No remote read is retried or cached: after a failure the whole file is transferred instead.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import trio

from ....fs.attributes import Attributes
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.fingerprints import (
    SEED_END,
    ZEROS,
    Segment,
    fingerprint,
    split_segments,
    unpack_segments,
)
from ....fs.limits import (
    CHUNK_BYTES,
    CONTAINER_PIECES_IN_FLIGHT,
    FINGERPRINTED_MAX_BYTES,
    KIB,
    LAYOUT_CHUNKS_MAX,
    MIB,
)
from ....fs.messages.locations import ChunkLocation
from ....fs.messages.meta import GetExtents
from ...cache.intervals import IntervalSet, Range
from ...file_io.backend import Backend, fetch_layout
from ..checksums import is_zeros, pieces
from ..container import Container, exactly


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

        await each(query, self.chunks.values(), CONTAINER_PIECES_IN_FLIGHT)
        return found

    async def sample(self, ranges: list[Range]) -> Sample:
        """Probes from these ranges, which are within chunks of the file."""
        sample = Sample(self.size)

        async def read(offset: int) -> None:
            index, within = divmod(offset, CHUNK_BYTES)
            length = min(PROBE_BYTES, CHUNK_BYTES - within)
            found = await self._servers.read(self.chunks[index], within, length)
            sample.add(offset, b"".join(found))

        await each(read, positions(ranges), PROBES_MAX)
        return sample

    async def segments(self, seed: int) -> list[Segment]:
        """The segments of all chunks, in order. None of them crosses the end of a chunk."""
        found: dict[int, list[Segment]] = {}

        async def query(location: ChunkLocation) -> None:
            found[location.index] = await self._segments_of(location, seed)

        await each(query, self.chunks.values(), CONTAINER_PIECES_IN_FLIGHT)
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
    """The current version of a file; raises LAYOUT_CHANGED if it changes meanwhile."""
    layout = await fetch_layout(backend, inode, 0, LAYOUT_CHUNKS_MAX)
    size = layout.attributes.size
    version = layout.attributes.data_version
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


async def starts_alike(
    backend: Backend, container: Container, remote: RemoteFile, length: int
) -> bool:
    """Whether the first ``length`` bytes of two files have the same fingerprints. The data of the
    remote file must be in chunks."""
    seed = backend.randomness.below(SEED_END)
    holes = IntervalSet(container.data.within(0, length))
    prefix = RemoteFile(backend, length, remote.version, list(remote.chunks.values()))
    for start, end, theirs in await prefix.segments(seed):
        if fingerprint(await exactly(container, start, end), seed) != theirs:
            return False
        holes.remove(start, end)
    for start, end in pieces(list(holes)):
        if not is_zeros(await exactly(container, start, end)):
            return False
    return True


async def find_version(backend: Backend, wanted: Attributes) -> RemoteFile:
    """One version of a file; raises LAYOUT_CHANGED if it is not the current one."""
    found = await find_remote(backend, wanted.inode)
    if found.version != wanted.data_version:
        raise TideError(Code.LAYOUT_CHANGED, f"inode {wanted.inode} was changed")
    return found


PROBE_BYTES = 256
PROBES_MIN = 2
PROBES_MAX = 8
BYTES_PER_PROBE = 2 * MIB
REACH_MIN_BYTES = 32 * KIB
REACH_MAX_BYTES = MIB
"""How far a probe may have moved: 1/256 of the file, within these limits."""


def positions(ranges: Sequence[Range]) -> list[int]:
    """Where to take probes: evenly spread over the ranges."""
    total = sum(end - start for start, end in ranges)
    count = min(PROBES_MAX, max(PROBES_MIN, total // BYTES_PER_PROBE))
    wanted = [total * (2 * number + 1) // (2 * count) for number in range(count)]
    found = []
    before = 0
    for start, end in ranges:
        found += [start + at - before for at in wanted if 0 <= at - before < end - start]
        before += end - start
    return found


class Sample:
    """The probes of a file of ``size`` bytes. It is false if it has none."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._probes: dict[int, bytes] = {}

    def __bool__(self) -> bool:
        return bool(self._probes)

    def add(self, offset: int, probe: bytes) -> None:
        """Add a probe, unless it is one repeated byte: unrelated files have such runs, too."""
        if probe.strip(probe[:1]):
            self._probes[offset] = probe

    def searches(self, size: int) -> Iterator[tuple[bytes, int, int]]:
        """Each probe, with the offset and length of its search window in a file of this size."""
        reach = min(REACH_MAX_BYTES, max(REACH_MIN_BYTES, size // 256))
        growth = size - self._size
        for offset, probe in sorted(self._probes.items()):
            for shift in (0, growth) if abs(growth) > reach else (0,):
                start = max(0, offset + shift - reach)
                end = min(size, offset + shift + reach + len(probe))
                if start < end:
                    yield probe, start, end - start


class ContainerFile:
    """A container opened through a separate descriptor, so it may be renamed or evicted meanwhile,
    and does not count as used. Its data may change too: the caller must check the fingerprints."""

    def __init__(self, container: Container) -> None:
        self.size = container.size
        self._data = IntervalSet(container.data)
        self._file = container.open_again()

    def __enter__(self) -> ContainerFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    async def read(self, offset: int, length: int) -> bytes:
        """Read data, less at the end of the file."""
        found = self._file.read_nowait(offset, length)
        return await self._file.read(offset, length) if found is None else bytes(found)

    async def segments(self, seed: int) -> list[Segment]:
        """The segments of all data, in order."""
        found: list[Segment] = []
        for start, end in self._data:
            found += await split_segments(self.read, start, end, seed)
        return found

    async def resembles(self, sample: Sample) -> bool:
        """Whether the file has one of the probes."""
        for probe, offset, length in sample.searches(self.size):
            if probe in await self.read(offset, length):
                return True
        return False

    def resembles_nowait(self, sample: Sample) -> bool:
        """Whether the part of the file in the page cache has one of the probes."""
        return any(
            probe in bytes(self._file.read_nowait(offset, length) or b"")
            for probe, offset, length in sample.searches(self.size)
        )

    def sample_nowait(self) -> Sample:
        """The probes that are in the page cache."""
        sample = Sample(self.size)
        for offset in positions(list(self._data)):
            sample.add(offset, bytes(self._file.read_nowait(offset, PROBE_BYTES) or b""))
        return sample


SEGMENTS_PER_TURN = 4096
"""Matching yields to other tasks after this many segments."""


Segmented = ContainerFile | RemoteFile


class Comparison(NamedTuple):
    """``found``: each segment of the wanted file that the basis has, with its offset there.
    ``zeros``: the segments of zeros, which need no basis."""

    found: list[tuple[Segment, int]]
    zeros: IntervalSet


async def compare(wanted: Segmented, basis: Segmented, seed: int) -> Comparison:
    """Fingerprint both files at the same time, and match their segments."""
    segments: dict[Segmented, list[Segment]] = {}

    async def cut(file: Segmented) -> None:
        segments[file] = await file.segments(seed)

    await each(cut, [wanted, basis], CONTAINER_PIECES_IN_FLIGHT)
    sources: dict[bytes, int] = {}
    for number, segment in enumerate(segments.pop(basis)):
        if not number % SEGMENTS_PER_TURN:
            await trio.lowlevel.checkpoint()
        sources.setdefault(segment.fingerprint, segment.start)
    result = Comparison([], IntervalSet())
    for number, segment in enumerate(segments[wanted]):
        if not number % SEGMENTS_PER_TURN:
            await trio.lowlevel.checkpoint()
        if segment.fingerprint == ZEROS:
            result.zeros.add(segment.start, segment.end)
        elif segment.fingerprint in sources:
            result.found.append((segment, sources[segment.fingerprint]))
    return result
