"""The counters of one mount, for users and tests."""

from collections import Counter, deque
from dataclasses import asdict, dataclass
from typing import Any

from ...fs.messages.base import Request
from ...fs.metrics.latencies import Latencies

SESSIONS_KEPT = 1_024


@dataclass
class InotifyCounters:
    """The state of inotify for changes from other machines. ``watches``: the watched inodes.
    ``feeds``: the change feeds that are being read. ``queued``, ``replayed`` and ``missed`` count
    changes. ``trouble``: the latest reason why watchers have missed changes. ``late``: how often a
    new watch may have missed its first changes."""

    watches: int = 0
    feeds: int = 0
    queued: int = 0
    replayed: int = 0
    missed: int = 0
    trouble: str = ""
    late: int = 0


class Timings:
    """The measurements that only a mount with a metrics endpoint takes. ``waits`` covers the
    kernel's requests that had to wait; ``transfers`` and the byte counts cover chunk operations."""

    def __init__(self) -> None:
        self.waits = Latencies()
        self.transfers = Latencies()
        self.read_bytes = 0
        self.written_bytes = 0


class Counters:
    """The monotonic counters of one mount.

    ``operations``: the kernel's requests, by FUSE name. ``waited``: the requests that could not be
    answered from memory. ``round_trips``: requests to servers, by message name; each attempt
    counts. ``recalls``: inodes whose lease was recalled. ``delta_saved_bytes``: bytes of whole
    files that an upload or a fetch took from a basis instead of the network.
    ``access_log_lost_lines``: lines that did not reach the file of ``-o access_log``.
    """

    def __init__(self) -> None:
        self.operations: Counter[str] = Counter()
        self.waited: Counter[str] = Counter()
        self.round_trips: Counter[str] = Counter()
        self.recalls = 0
        self.timings: Timings | None = None
        self.delta_saved_bytes = {"upload": 0, "fetch": 0}
        self.access_log_lost_lines = 0
        self.inotify = InotifyCounters()
        self.sessions: deque[int] = deque(maxlen=SESSIONS_KEPT)
        """The latest sessions of all clients of the mount."""

    def count_request(self, request: Request[Any]) -> None:
        """Count a request that is being sent."""
        self.round_trips[type(request).__name__] += 1

    def as_dict(self) -> dict[str, Any]:
        """The counters in a form suitable for JSON."""
        return {
            "operations": dict(self.operations),
            "waited": dict(self.waited),
            "round_trips": dict(self.round_trips),
            "recalls": self.recalls,
            "delta_saved_bytes": dict(self.delta_saved_bytes),
            "access_log_lost_lines": self.access_log_lost_lines,
            "inotify": asdict(self.inotify),
        }
