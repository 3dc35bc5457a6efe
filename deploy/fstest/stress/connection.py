"""Finds out when a ``coda`` mount was connected. Such a mount goes offline by itself."""

import errno
import json
import os
from contextlib import suppress
from math import inf

from ..testbed.time_source import now_s
from .worker import Worker

STATS = "user.tidefs.stats"
PROBE_INTERVAL_S = 0.25


class Connection:
    """The periods in which the mount of a worker is known to have been connected. A mount in any
    other mode counts as always connected.

    One probe proves the whole period since the mount's last change of state. To evaluate an
    operation, probe at any time after it. A buffered change moves to the offline log at a
    disconnection, so ask about the time until the change was committed.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._probed_s = -inf
        self._periods: list[tuple[float, float]] = []

    def probe(self) -> None:
        """Query the mount, which needs no server. Raises what ``Worker.operation`` raises."""
        mount = self._worker.mount
        if mount.mode != "coda":
            return
        unavailable = self._worker.operation("query the connection state", [errno.ENONET])
        with suppress(OSError):
            with unavailable as step:
                status = json.loads(os.getxattr(mount.point, STATS))["connection"]
                step.result = status["state"]
            self._probed_s = now_s()
            if status["state"] == "connected":
                self._extend(self._probed_s - status["state_ms"] / 1000, step.began_s)

    def probe_if_due(self) -> None:
        """Probe, but at most every PROBE_INTERVAL_S."""
        if now_s() - self._probed_s >= PROBE_INTERVAL_S:
            self.probe()

    def _extend(self, began_s: float, ended_s: float) -> None:
        if self._periods and began_s <= self._periods[-1][1]:
            self._periods[-1] = min(began_s, self._periods[-1][0]), ended_s
        else:
            self._periods.append((began_s, ended_s))

    def was_connected(self, began_s: float, ended_s: float) -> bool:
        """Whether the probes so far prove that the mount was connected throughout."""
        if self._worker.mount.mode != "coda":
            return True
        return any(since <= began_s and ended_s <= until for since, until in self._periods)
