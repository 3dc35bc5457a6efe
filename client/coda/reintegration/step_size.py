"""Sizes the steps of a transfer, so that each takes a given time on the current link."""

from collections.abc import Iterator
from contextlib import contextmanager

from ....fs.ports.clock import Clock
from ..disconnected.connectivity import NS_PER_MS

GROWTH_MAX = 16


class StepSize:
    """A step size that starts small and adapts to the duration of the steps."""

    def __init__(self, clock: Clock, first_bytes: int, max_bytes: int, target_ms: int) -> None:
        self.bytes = min(first_bytes, max_bytes)
        self._clock = clock
        self._min_bytes = self.bytes // 4
        self._max_bytes = max_bytes
        self._target_ns = target_ms * NS_PER_MS

    @contextmanager
    def step(self, length: int) -> Iterator[None]:
        """Measure a step of ``length`` bytes. A step that fails is not counted."""
        began_ns = self._clock.monotonic_ns()
        yield
        took_ns = max(1, self._clock.monotonic_ns() - began_ns)
        fitting = min(length * self._target_ns // took_ns, length * GROWTH_MAX)
        if took_ns <= self._target_ns:
            fitting = max(fitting, self.bytes)
        self.bytes = max(self._min_bytes, min(fitting, self._max_bytes))
