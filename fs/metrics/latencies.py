"""Latency histograms. Does no I/O."""

import math
from bisect import bisect_left
from collections import defaultdict
from itertools import accumulate

from ..messages.monitoring import Sample

BOUNDS_S = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0)


class _Histogram:
    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0


class Latencies:
    """One histogram for each kind of operation. The kinds must come from a fixed set."""

    def __init__(self) -> None:
        self._histograms: defaultdict[str, _Histogram] = defaultdict(_Histogram)

    def observe(self, kind: str, seconds: float) -> None:
        """Count one operation."""
        histogram = self._histograms[kind]
        histogram.counts[bisect_left(BOUNDS_S, seconds)] += 1
        histogram.sum_s += seconds

    def samples(self, name: str, label: str) -> list[Sample]:
        """The histograms as the metric ``name``, with the kind in ``label``."""
        bounds = (*BOUNDS_S, math.inf)
        return [
            Sample(
                name,
                histogram.sum_s,
                {label: kind},
                tuple(zip(bounds, accumulate(histogram.counts), strict=True)),
            )
            for kind, histogram in sorted(self._histograms.items())
        ]
