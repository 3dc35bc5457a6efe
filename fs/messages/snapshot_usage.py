"""The space that snapshots hold (method numbers 0x071.)."""

from .base import Message, Request, method
from .snapshots import Snapshot


class SnapshotUsage(Message):
    """A snapshot, and the space that is accounted to it.

    A chunk or an inline content that its file has replaced or lost is accounted to the newest
    snapshot that contains it, with the length that it has there, for one replica. ``held_bytes`` is
    the sum of these. Removing the snapshot frees the part that no older snapshot contains; the
    rest is then accounted to an older snapshot. The sum over all snapshots is
    ``Status.snapshot_bytes``, as soon as the data of removed snapshots has been processed.
    """

    snapshot: Snapshot
    held_bytes: int


class SnapshotUsages(Message):
    """One page, the oldest snapshot first. Until ``end``, continue with ``after=next``."""

    snapshots: list[SnapshotUsage]
    next: int
    end: bool


@method(0x0710)
class ListSnapshotUsage(Request[SnapshotUsages]):
    """The snapshots of one directory, or of all (0), after the cursor ``after``."""

    after: int = 0
    directory: int = 0
