"""The faults of one round, in a file that the injector appends to and the workloads read.

A fault is recorded before it takes effect, and its end after it has been repaired. An operation
that a fault has affected therefore always finds that fault in the log.
"""

import os

import msgspec

from ..testbed.time_source import now_s
from .checkers.costs import Costs
from .model import TAKEOVER, Fault


class FaultLog:
    """The log in the file ``path``, which is created if it does not exist. Thread-safe.

    A reader sees only the costs that concern ``directory``, with paths relative to it."""

    def __init__(self, path: str, directory: str = ".") -> None:
        self._directory = directory
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        self._cached: tuple[int, list[Fault]] = (0, [])

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)

    def begin(self, fault: Fault) -> None:
        """Record a fault that is about to take effect."""
        self._append(fault)

    def end(self, fault: Fault) -> None:
        """Record that a fault has been repaired."""
        self._append(msgspec.structs.replace(fault, ended_s=now_s()))

    def assess(self, fault: Fault, costs: Costs | None) -> None:
        """Record the costs of an outage."""
        self._append(msgspec.structs.replace(fault, costs=costs, is_pending=False))

    def _append(self, fault: Fault) -> None:
        os.write(self._descriptor, msgspec.json.encode(fault) + b"\n")

    def faults(self) -> list[Fault]:
        """The faults so far that applications may notice, in the order in which they began."""
        return [fault for fault in self.injected() if fault.kind != TAKEOVER]

    def injected(self) -> list[Fault]:
        """All faults so far, in the order in which they began."""
        size = os.fstat(self._descriptor).st_size
        cached = self._cached
        if size != cached[0]:
            lines = os.pread(self._descriptor, size, 0).split(b"\n")[:-1]
            records = [msgspec.json.decode(line, type=Fault) for line in lines]
            latest = {(fault.began_s, fault.description): fault for fault in records}
            cached = self._cached = size, [*map(self._as_seen, latest.values())]
        return cached[1]

    def _as_seen(self, fault: Fault) -> Fault:
        return msgspec.structs.replace(
            fault, costs=fault.costs and fault.costs.within(self._directory)
        )

    def since(self, moment_s: float) -> list[Fault]:
        """The faults that had not ended by ``moment_s``."""
        return [
            fault for fault in self.faults() if fault.ended_s is None or fault.ended_s >= moment_s
        ]
