"""Delta upload: the chunkservers fill a staging file with data that they already have."""

import logging
from collections import Counter
from collections.abc import Iterable
from functools import partial
from heapq import nlargest
from typing import NamedTuple

import trio
from msgspec.structs import replace

from ....fs import fingerprints
from ....fs.errors import Code, TideError
from ....fs.fingerprints import SEED_END, Segment, new_digest
from ....fs.limits import (
    ASSEMBLED_PARTS_MAX,
    ASSEMBLED_SOURCES_MAX,
    CHUNK_BYTES,
    CLONE_CHUNKS_MAX,
    KIB,
)
from ....fs.messages.chunk import ChunkPart
from ....fs.messages.locations import ChunkLocation
from ...cache.intervals import IntervalSet, Range
from ...file_io.clone import Cloner, Fill
from ...file_io.file import File
from ...vfs.core import Core
from ..checksums import pieces
from ..container import Container, exactly
from .bases import Bases
from .by_size import is_large
from .matching import ContainerFile, RemoteFile, compare, find_remote

log = logging.getLogger(__name__)

SHORT_GROWTH_BYTES = 64 * KIB
"""An append of up to this size shares one Commit with the copied data."""


class Match(NamedTuple):
    """A range of the wanted file, whose bytes are at ``source`` in the basis."""

    start: int
    end: int
    source: int

    def is_continued_at(self, start: int, source: int) -> bool:
        """Whether a match at these offsets follows this one in both files."""
        return (start, source) == (self.end, self.source + self.end - self.start)


class _Plan(NamedTuple):
    """The matches that the chunkservers copy, by the index of the new chunk."""

    basis: RemoteFile
    seed: int
    chunks: dict[int, list[Match]]
    zeros: IntervalSet


class DeltaSender:
    """Performs the delta uploads of one client."""

    def __init__(self, core: Core, bases: Bases) -> None:
        self._backend = core.backend
        self._cloner = Cloner(core.backend, core.writer)
        self._bases = bases

    async def fill(self, container: Container, staging: File, basis: int = 0) -> list[Range]:
        """Fill an empty file with parts of the container, on stable storage. Returns the ranges
        that remain to be uploaded: after a failure, all that were not filled. The container must
        not change meanwhile. ``basis``: a remote inode to try first."""
        remaining = IntervalSet(container.data)
        if not (fingerprints.IS_AVAILABLE and is_large(remaining.bytes)):
            return list(remaining)
        try:
            plan = await self._plan(container, basis)
            if plan is not None:
                fill = partial(self._assemble, plan, container)
                await self._apply(plan, container, staging, remaining, fill)
        except TideError as error:
            log.info("inode %d is sent without a basis: %s", container.inode, error)
        return list(remaining)

    async def extend(
        self, container: Container, staging: File, basis: RemoteFile, *, has_basis: bool
    ) -> list[Range]:
        """Like ``fill``, for data that was appended to ``basis``. ``has_basis``: the container
        begins with the same data, which the chunkservers verify; otherwise it has a hole there.
        After an error, the staging file is unusable."""
        if not basis.chunks:
            raise TideError(Code.NOT_SUPPORTED, "the basis has no chunks")
        chunks = self._backend.chunks
        remaining = IntervalSet(container.data)
        plan = _Plan(basis, self._backend.randomness.below(SEED_END), {}, IntervalSet())
        for first, last in basis.chunk_ranges:
            ranges = container.data.within(first, last) if has_basis else [(first, last)]
            if matches := [Match(start, end, start) for start, end in ranges]:
                plan.chunks[first // CHUNK_BYTES] = _within_limits(matches)

        async def fill(location: ChunkLocation, length: int) -> None:
            first = location.index * CHUNK_BYTES
            if has_basis:
                await self._assemble(plan, container, location, length)
            else:
                source = basis.chunks[location.index]
                await chunks.clone(location, source, min(length, basis.size - first))
            if 0 < first + length - basis.size <= SHORT_GROWTH_BYTES:
                growth = await exactly(container, basis.size, first + length)
                created = replace(location, fresh=False)
                await chunks.write(created, basis.size - first, [growth], sync=True)
                remaining.remove(basis.size, first + length)

        await self._apply(plan, container, staging, remaining, fill)
        return list(remaining)

    async def _plan(self, container: Container, first: int) -> _Plan | None:
        candidates = ([first] if first else []) + await self._bases.on_servers(container)
        if not candidates:
            return None
        seed = self._backend.randomness.below(SEED_END)
        await container.file.verify()
        with container.file.held(), ContainerFile(container) as local:
            basis = await self._choose(local, candidates)
            if basis is None:
                return None
            found, zeros = await compare(local, basis, seed)
            container.file.check()  # no later read confirms the zeros
        return _Plan(basis, seed, await _by_chunk(found), zeros)

    async def _choose(self, local: ContainerFile, candidates: Iterable[int]) -> RemoteFile | None:
        """The first candidate that resembles the file; otherwise one without usable probes."""
        undecided = None
        for inode in candidates:
            try:
                basis = await find_remote(self._backend, inode)
                ranges = basis.chunk_ranges
                if not is_large(sum(end - start for start, end in ranges)):
                    continue
                sample = await basis.sample(ranges)
            except TideError as error:
                log.debug("inode %d is no basis: %s", inode, error)
                continue
            if await local.resembles(sample):
                return basis
            if not sample and undecided is None:
                undecided = basis
        return undecided

    async def _apply(
        self, plan: _Plan, container: Container, staging: File, remaining: IntervalSet, fill: Fill
    ) -> None:
        for start, end in plan.zeros:
            remaining.remove(start, end)
        indexes = sorted(plan.chunks)
        for first in range(0, len(indexes), CLONE_CHUNKS_MAX):
            batch = indexes[first : first + CLONE_CHUNKS_MAX]
            size = min(container.size, (batch[-1] + 1) * CHUNK_BYTES)
            await self._cloner.fill(staging, size, dict.fromkeys(batch, fill))
            for start, end, _ in (match for index in batch for match in plan.chunks[index]):
                remaining.remove(start, end)
                self._backend.meta.counters.delta_saved_bytes["upload"] += end - start

    async def _assemble(
        self, plan: _Plan, container: Container, location: ChunkLocation, _: int
    ) -> None:
        matches = plan.chunks[location.index]
        digest = new_digest(plan.seed)
        for start, end in pieces([(match.start, match.end) for match in matches]):
            digest.update(await exactly(container, start, end))
        sources = sorted({match.source // CHUNK_BYTES for match in matches})
        parts = [
            ChunkPart(
                start % CHUNK_BYTES,
                end - start,
                sources.index(source // CHUNK_BYTES),
                source % CHUNK_BYTES,
            )
            for start, end, source in matches
        ]
        locations = [plan.basis.chunks[index] for index in sources]
        await self._backend.chunks.assemble(location, locations, parts, plan.seed, digest.digest())


async def _by_chunk(segments: list[tuple[Segment, int]]) -> dict[int, list[Match]]:
    """Split matches at the ends of new chunks, and join those that continue each other within one
    source chunk."""
    chunks: dict[int, list[Match]] = {}
    for segment, offset in segments:
        start = segment.start
        end = segment.end
        source = offset
        while start < end:
            index = start // CHUNK_BYTES
            if index not in chunks:
                await trio.lowlevel.checkpoint()
            found = chunks.setdefault(index, [])
            stop = min(end, (index + 1) * CHUNK_BYTES)
            if found and source % CHUNK_BYTES and found[-1].is_continued_at(start, source):
                found[-1] = found[-1]._replace(end=stop)
            else:
                found.append(Match(start, stop, source))
            start, source = stop, source + stop - start
    for index, found in chunks.items():
        await trio.lowlevel.checkpoint()
        chunks[index] = _within_limits(found)
    return chunks


def _within_limits(matches: list[Match]) -> list[Match]:
    """The most useful matches that fit into one AssembleChunk."""
    by_source: Counter[int] = Counter()
    for match in matches:
        by_source[match.source // CHUNK_BYTES] += match.end - match.start
    sources = dict(by_source.most_common(ASSEMBLED_SOURCES_MAX))
    usable = (match for match in matches if match.source // CHUNK_BYTES in sources)
    return sorted(nlargest(ASSEMBLED_PARTS_MAX, usable, key=lambda match: match.end - match.start))
