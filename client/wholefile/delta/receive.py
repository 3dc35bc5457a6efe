"""Delta fetch: fills a new container from similar cached files, and skips holes."""

import logging

import trio

from ....fs import fingerprints
from ....fs.errors import Code, TideError
from ....fs.fingerprints import SEED_END, fingerprint
from ....fs.limits import SPARSE_MIN_BYTES
from ...cache.intervals import IntervalSet, Range
from ...file_io.backend import Backend
from ...file_io.file import File
from ..checksums import aligned
from ..container import Container
from .bases import Bases
from .by_size import is_large
from .matching import ContainerFile, RemoteFile, Sample, compare, find_remote

log = logging.getLogger(__name__)

SEGMENTS_PER_TURN = 32
"""Copying yields to other tasks after this many segments."""


async def without_holes(backend: Backend, file: File, ranges: list[Range]) -> list[Range]:
    """The ranges of a large file, without the pieces that are holes within chunks. If the holes
    cannot be queried, all ranges are returned."""
    if sum(end - start for start, end in ranges) < SPARSE_MIN_BYTES:
        return ranges
    try:
        remote = await _find(backend, file)
        stored = aligned(await remote.stored(), remote.size)
    except TideError as error:
        log.debug("the holes of inode %d are not known: %s", file.inode, error)
        return ranges
    return [part for start, end in ranges for part in stored.within(start, end)]


async def _find(backend: Backend, file: File) -> RemoteFile:
    version = file.version
    remote = await find_remote(backend, file.inode)
    if remote.version != version or not remote.chunks:
        raise TideError(Code.LAYOUT_CHANGED, f"inode {file.inode} has no chunks at this version")
    return remote


class DeltaReceiver:
    """Performs the delta fetches of one client."""

    def __init__(self, backend: Backend, bases: Bases) -> None:
        self._backend = backend
        self._bases = bases

    async def fill(self, file: File, container: Container, ranges: list[Range]) -> list[Range]:
        """Copy into the container the parts of these ranges that a cached file has. Return the
        ranges that remain to be fetched: after a failure, all that were not filled. The caller must
        check that the file did not change meanwhile."""
        remaining = IntervalSet(ranges)
        if not (fingerprints.IS_AVAILABLE and is_large(remaining.bytes)):
            return ranges
        candidates = self._bases.cached(file.inode, file.server_size)
        if not candidates:
            return ranges
        try:
            remote = await _find(self._backend, file)
            stored = [
                part
                for chunk_range in remote.chunk_ranges
                for part in remaining.within(*chunk_range)
            ]
            basis = await _choose(file, await remote.sample(stored), candidates)
            if basis is not None and basis.data:  # else it was evicted meanwhile
                with ContainerFile(basis) as local:
                    await self._copy(remote, local, container, remaining)
        except TideError as error:
            log.info("inode %d is fetched without a basis: %s", file.inode, error)
        return list(remaining)

    async def _copy(
        self, remote: RemoteFile, basis: ContainerFile, container: Container, remaining: IntervalSet
    ) -> None:
        seed = self._backend.randomness.below(SEED_END)
        found, zeros = await compare(remote, basis, seed)
        for start, end in zeros:
            remaining.remove(start, end)
        saved = self._backend.meta.counters.delta_saved_bytes
        for number, ((start, end, expected), source) in enumerate(found):
            if not number % SEGMENTS_PER_TURN:
                await trio.lowlevel.checkpoint()
            data = await basis.read(source, end - start)
            if fingerprint(data, seed) == expected:  # an application may be writing to the basis
                container.put(start, [data])
                saved["fetch"] += remaining.remove(start, end)


async def _choose(file: File, sample: Sample, candidates: list[Container]) -> Container | None:
    """The first candidate that resembles the sample; without usable probes, the previous version of
    the file."""
    for candidate in candidates:
        if not candidate.data:  # evicted meanwhile
            continue
        with ContainerFile(candidate) as local:
            if await local.resembles(sample) if sample else candidate.inode == file.inode:
                return candidate
    return None
