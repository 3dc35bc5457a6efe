"""Reads a container for a delta transfer."""

from __future__ import annotations

from ....fs.fingerprints import Segment, split_segments
from ...cache.intervals import IntervalSet
from ..container import Container
from .probes import PROBE_BYTES, Sample, positions


class LocalFile:
    """A container opened through a separate descriptor, so it may be renamed or evicted meanwhile,
    and does not count as used. Its data may change too: the caller must check the fingerprints."""

    def __init__(self, container: Container) -> None:
        self.size = container.size
        self._data = IntervalSet(container.data)
        self._file = container.open_again()

    def __enter__(self) -> LocalFile:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    async def read(self, offset: int, length: int) -> bytes:
        """Read data, less at the end of the file."""
        found = self._file.read_nowait(offset, length)
        return await self._file.read(offset, length) if found is None else found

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
            probe in (self._file.read_nowait(offset, length) or b"")
            for probe, offset, length in sample.searches(self.size)
        )

    def sample_nowait(self) -> Sample:
        """The probes that are in the page cache."""
        sample = Sample(self.size)
        for offset in positions(list(self._data)):
            sample.add(offset, self._file.read_nowait(offset, PROBE_BYTES) or b"")
        return sample
