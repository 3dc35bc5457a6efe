"""Cheaply guesses whether two files have data in common, before they are fingerprinted.

A few short *probes* of one file are searched for in the other, near the same distance from the
start and from the end. A wrong guess costs time or bandwidth, never correctness.
"""

from collections.abc import Iterator, Sequence

from ....fs.limits import KIB, MIB
from ...cache.intervals import Range

PROBE_BYTES = 256
PROBES_MIN, PROBES_MAX = 2, 8
BYTES_PER_PROBE = 2 * MIB
REACH_MIN_BYTES, REACH_MAX_BYTES = 32 * KIB, MIB
"""How far a probe may have moved: 1/256 of the file, within these limits."""


def positions(ranges: Sequence[Range]) -> list[int]:
    """Where to take probes: evenly spread over the ranges."""
    total = sum(end - start for start, end in ranges)
    count = min(PROBES_MAX, max(PROBES_MIN, total // BYTES_PER_PROBE))
    wanted = [total * (2 * number + 1) // (2 * count) for number in range(count)]
    found, before = [], 0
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
