"""Turns a container with data of other versions into the current version of its file.

Nothing is assumed about what the container holds. A segment stays if it has the fingerprint that
the chunkservers report for the same range, and all other data is fetched. An interrupted catch-up
therefore needs no state to resume. Sizes and probes only decide what is worth trying.
"""

import logging

import trio

from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.fingerprints import SEED_END, ZEROS, Segment, fingerprint
from ...fs.limits import (
    CONTAINER_PIECES_IN_FLIGHT,
    DELTA_MAX_BYTES,
    DELTA_MIN_BYTES,
    KIB,
    SPARSE_MIN_BYTES,
)
from ..cache.intervals import IntervalSet, Range
from ..file_io.file import File
from ..file_io.layout import PLACEMENT_ERRORS
from ..vfs.core import Core
from .checksums import pieces
from .container import Container, checksum_read, exactly
from .delta.bases import MountBases
from .delta.matching import PROBE_BYTES, ContainerFile, RemoteFile, find_remote
from .delta.receive import DeltaReceiver
from .store import Containers
from .transfer import Transfers

log = logging.getLogger(__name__)

COMPARED_MIN_BYTES = 32 * KIB
"""Less data arrives in one round trip, which a comparison takes too."""
COMPARE_ATTEMPTS = 3


def _is_worth_comparing(container: Container) -> bool:
    return COMPARED_MIN_BYTES <= container.data.bytes <= DELTA_MAX_BYTES


class CatchUp:
    """Updates the unfinished containers of one mount."""

    def __init__(self, core: Core, containers: Containers, transfers: Transfers) -> None:
        self._backend = core.backend
        self._reader = core.reader
        self._containers = containers
        self._transfers = transfers
        self._receiver = DeltaReceiver(core.backend, MountBases(core.metadata, containers))

    async def copy_previous(self, file: File, container: Container) -> None:
        """Copy the cached version into an empty container, if the file seems to continue it."""
        previous = self._containers.newest(file.inode)
        if previous is None or previous.size >= file.server_size:
            return
        if not _is_worth_comparing(previous):
            return
        last = previous.size - PROBE_BYTES
        probe = b"".join(await self._reader.fetch(file, last, previous.size))
        if not previous.data:  # evicted meanwhile
            return
        try:
            with ContainerFile(previous) as local:
                ranges = list(previous.data)
                if probe == await local.read(last, PROBE_BYTES):
                    for start, end in pieces(ranges):
                        await trio.lowlevel.checkpoint()
                        container.put(start, [await local.read(start, end - start)])
        except TideError as error:
            log.info("the cached version of inode %d cannot be copied: %s", file.inode, error)

    async def run(self, file: File, container: Container) -> int:
        """Update the container, and return its checksum. The caller must check that the file did
        not change meanwhile."""
        size = file.server_size
        container.resize(min(size, container.size))
        seed = self._backend.randomness.below(SEED_END)
        segments = await self._describe(file, container, size, seed)
        if segments is None:
            is_large = size > SPARSE_MIN_BYTES
            stored = missing = await self._transfers.stored(file, size) if is_large else [(0, size)]
        else:
            segments = [segment for segment in segments if segment.fingerprint != ZEROS]
            stored = [(segment.start, segment.end) for segment in segments]
            missing = [
                (segment.start, segment.end)
                for segment in segments
                if not await _has(container, segment, seed)
            ]
        for hole in IntervalSet(stored).gaps(0, size):
            await _erase(container, *hole)
        if segments is not None:  # a delta fetch skips zeros, and only now are all of them in place
            missing = await self._receiver.fill(file, container, missing)
        await self._fetch(file, container, missing)
        container.resize(size)
        container.fill()
        return await checksum_read(container)

    async def _describe(
        self, file: File, container: Container, size: int, seed: int
    ) -> list[Segment] | None:
        """The segments of the file; None: all data must be fetched. A short new end is fetched
        meanwhile, so that the segment in which the container ends can match too."""
        segments: list[Segment] | None = None

        async def ask() -> None:
            nonlocal segments
            segments = await self._segments(file, size, seed)

        async def extend() -> None:
            if size - container.size < DELTA_MIN_BYTES:
                await self._fetch(file, container, [(container.size, size)])

        if _is_worth_comparing(container):
            await each(lambda step: step(), (ask, extend), 2)
        return segments

    async def _segments(self, file: File, size: int, seed: int) -> list[Segment] | None:
        """The segments of the first ``size`` bytes; None if the servers do not provide them."""
        retry = self._backend.retry()
        for _ in range(COMPARE_ATTEMPTS):
            try:
                found = await find_remote(self._backend, file.inode)
                remote = RemoteFile(self._backend, size, found.version, [*found.chunks.values()])
                return await remote.segments(seed) if remote.chunks else None
            except TideError as error:
                log.info("inode %d cannot be compared with the servers: %s", file.inode, error)
                if error.code not in (*PLACEMENT_ERRORS, Code.LAYOUT_CHANGED):
                    break
                await retry.pause(error)
        return None

    async def _fetch(self, file: File, container: Container, ranges: list[Range]) -> None:
        async def fetch_piece(piece: Range) -> None:
            container.put(piece[0], await self._reader.fetch(file, *piece))

        await each(fetch_piece, pieces(list(IntervalSet(ranges))), CONTAINER_PIECES_IN_FLIGHT)


async def _has(container: Container, segment: Segment, seed: int) -> bool:
    start, end, expected = segment
    if end > container.size or not container.data.intersects(start, end):
        return False
    return fingerprint(await exactly(container, start, end), seed) == expected


async def _erase(container: Container, start: int, end: int) -> None:
    for first, last in pieces(container.data.within(start, end)):
        await trio.lowlevel.checkpoint()
        container.put(first, [bytes(last - first)])
