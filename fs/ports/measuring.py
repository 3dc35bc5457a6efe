"""Timeouts around handshakes, which grow as the handshake measures the round trip.

Each layer of a handshake measures its own step. The measurement reaches the enclosing timeouts
through the context of the task, so the layers between need not pass it on.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import trio

from ..round_trip import RoundTrip

_observers = ContextVar[tuple[Callable[[float], None], ...]]("observers", default=())


@contextmanager
def observing(measured: Callable[[float], None]) -> Iterator[None]:
    """Pass each measurement within the block to ``measured``, in milliseconds."""
    token = _observers.set((*_observers.get(), measured))
    try:
        yield
    finally:
        _observers.reset(token)


@contextmanager
def one_round_trip() -> Iterator[None]:
    """Measure the block, unless it fails or contains more exact measurements."""
    began_s = trio.current_time()
    inner: list[float] = []
    with observing(inner.append):
        yield
    for measured in () if inner else _observers.get():
        measured((trio.current_time() - began_s) * 1000)


@contextmanager
def measured_timeout(allowance_ms: int, round_trips: int) -> Iterator[trio.CancelScope]:
    """Like ``trio.move_on_after``, plus round trips as they are measured within the block."""
    round_trip = RoundTrip()
    added_ms = 0

    def extend(sample_ms: float) -> None:
        nonlocal added_ms
        round_trip.measured(sample_ms)
        missing_ms = round_trip.timeout_ms(0, round_trips) - added_ms
        if missing_ms > 0:  # a nearby server does not shorten the wait for a distant one
            scope.deadline += missing_ms / 1000
            added_ms += missing_ms

    with trio.move_on_after(allowance_ms / 1000) as scope, observing(extend):
        yield scope
