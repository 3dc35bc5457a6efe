"""Measures a session's chunk operations, for the mount's metrics and for ``tidefs top``.

Nothing is measured unless the mount has a metrics endpoint or the leader has recently requested the
measurements.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from ...fs.codec import Buffer
from ...fs.messages.base import Request
from ...fs.messages.monitoring import TRANSFERS_MAX, WATCH_MS, Load, Transfers
from ...fs.ports.clock import Clock
from .counters import Counters

Done = TypeVar("Done", bound=Callable[..., None])

OTHER_CHUNKS = 0
LOCAL_READ = "LocalRead"
"""The name recorded, in place of a request name, for a direct read of a local chunk file."""


class TransferMeter:
    """Measures the chunk operations of one session. ``counters`` are those of the mount."""

    def __init__(self, clock: Clock, counters: Counters) -> None:
        self._clock = clock
        self._counters = counters
        self._watched_until_ns: int | None = None
        self._by_handle: dict[int, list[int]] = {}
        """Operations, bytes read, bytes written and nanoseconds since the last ``take``."""

    def begin(self) -> int | None:
        """The start time of an operation; None: it is not measured."""
        if self._watched_until_ns is None and self._counters.timings is None:
            return None
        return self._clock.monotonic_ns()

    def end(
        self, began_ns: int, kind: str, handle: int, read_bytes: int, written_bytes: int = 0
    ) -> None:
        """Count a successful operation."""
        now_ns = self._clock.monotonic_ns()
        if (timings := self._counters.timings) is not None:
            timings.transfers.observe(kind, (now_ns - began_ns) / 1e9)
            timings.read_bytes += read_bytes
            timings.written_bytes += written_bytes
        if not self._is_watched(now_ns):
            return
        sums = self._by_handle.get(handle)
        if sums is None:
            key = handle if len(self._by_handle) < TRANSFERS_MAX else OTHER_CHUNKS
            sums = self._by_handle.setdefault(key, [0, 0, 0, 0])
        sums[0] += 1
        sums[1] += read_bytes
        sums[2] += written_bytes
        sums[3] += now_ns - began_ns

    def answered(
        self, began_ns: int, request: Request[Any], sent: Sequence[Buffer], received: Buffer
    ) -> None:
        """Count a request that a chunkserver has answered."""
        handle = getattr(request, "handle", OTHER_CHUNKS)
        self.end(began_ns, type(request).__name__, handle, len(received), sum(map(len, sent)))

    def timed(self, request: Request[Any], sent: Sequence[Buffer], done: Done) -> Done:
        """Wrap ``done``, the callback of a request that is being posted, with the measurement. Its
        first argument is the reply, an error, or the list of failed replicas."""
        began_ns = self.begin()
        if began_ns is None:
            return done

        def measured(outcome: object, *payload: Buffer) -> None:
            if not (isinstance(outcome, Exception | list) and outcome):
                self.answered(began_ns, request, sent, payload[0] if payload else b"")
            done(outcome, *payload)

        return measured  # type: ignore[return-value]

    def take(self) -> Transfers:
        """The reply to ``GetTransfers``. The measurement continues for WATCH_MS."""
        now_ns = self._clock.monotonic_ns()
        taken = self._by_handle if self._is_watched(now_ns) else {}
        self._by_handle, self._watched_until_ns = {}, now_ns + WATCH_MS * 10**6
        return Transfers(
            [
                (handle, Load(operations, read_bytes, written_bytes, latency_ns // 1000))
                for handle, (operations, read_bytes, written_bytes, latency_ns) in taken.items()
            ]
        )

    def _is_watched(self, now_ns: int) -> bool:
        if self._watched_until_ns is not None and now_ns > self._watched_until_ns:
            self._by_handle, self._watched_until_ns = {}, None
        return self._watched_until_ns is not None
