"""Latency, errors and payload bytes of the requests that a server answers."""

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from ..codec import Buffer
from ..errors import TideError
from ..messages.base import Message
from ..messages.monitoring import Sample
from ..ports.clock import Clock
from ..rpc.peer import Incoming
from .latencies import Latencies

log = logging.getLogger(__name__)

Observer = Callable[[Incoming, Message | TideError, int, int], None]
"""Receives a request, its outcome, its latency in nanoseconds, and the payload size of its
reply."""


class RequestMeter:
    """The meter of one server. The server calls ``begin`` only while ``is_on``, so metering costs
    nothing until it is enabled."""

    def __init__(self, clock: Clock) -> None:
        self.is_on = False
        self.observer: Observer | None = None
        self._now_ns = clock.monotonic_ns
        self._latencies = Latencies()
        self._errors: Counter[str] = Counter()
        self._received_bytes = 0
        self._sent_bytes = 0

    def begin(self, incoming: Incoming) -> None:
        """Measure a request from now until its answer."""
        if not incoming.is_notice:
            incoming.on_answer = partial(self._end, self._now_ns())

    def _end(
        self,
        began_ns: int,
        incoming: Incoming,
        outcome: Message | TideError,
        payload: Sequence[Buffer],
    ) -> None:
        incoming.on_answer = None  # only the first answer is sent
        latency_ns = self._now_ns() - began_ns
        self._latencies.observe(type(incoming.request).__name__, latency_ns / 1e9)
        sent_bytes = sum(map(len, payload)) if payload else 0
        self._sent_bytes += sent_bytes
        self._received_bytes += len(incoming.payload)
        if isinstance(outcome, TideError):
            self._errors[outcome.code.name] += 1
        if self.observer is not None:
            try:
                self.observer(incoming, outcome, latency_ns, sent_bytes)
            except Exception:  # the caller may be the task that applies the log
                log.exception("measuring %s failed", type(incoming.request).__name__)

    def samples(self) -> list[Sample]:
        """The measurements so far."""
        return [
            *self._latencies.samples("request_duration_seconds", "request"),
            *(
                Sample("request_errors_total", count, {"code": code})
                for code, count in sorted(self._errors.items())
            ),
            Sample("payload_received_bytes_total", self._received_bytes),
            Sample("payload_sent_bytes_total", self._sent_bytes),
        ]
