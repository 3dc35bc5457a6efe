"""Finds the segments of a wanted file that a basis has, too."""

from typing import NamedTuple

import trio

from ....fs.fingerprints import ZEROS, Segment
from ....fs.limits import CONTAINER_PIECES_IN_FLIGHT
from ...cache.intervals import IntervalSet
from ..workers import together
from .local import LocalFile
from .remote import RemoteFile

SEGMENTS_PER_TURN = 4096
"""Matching yields to other tasks after this many segments."""


Segmented = LocalFile | RemoteFile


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

    await together(cut, [wanted, basis], CONTAINER_PIECES_IN_FLIGHT)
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
