"""Snapshot requests that the owner of a directory may send (method numbers 0x072.).

None of these requests is logged. The leader checks the owner and the limits, and then logs a
request of `snapshots.py` that it builds itself. So a sender chooses neither a floor nor the nonce
of a schedule. ``uid`` is the user on whose behalf a request is sent; 0 may change any directory.
"""

from .base import Done, Message, Request, method
from .snapshots import Snapshot

NONCE_BYTES = 16

SNAPSHOTS_PER_USER_MAX = 200
"""The limit for all directories of one user. A schedule counts as the snapshots that it retains."""
SNAPSHOTS_PER_VOLUME_MAX = 1_000
"""The limit that applies instead to a limited machine that may act as any user."""

REQUEST_XATTR = b"system.tidefs.snapshots."
LIST_XATTR = b"user.tidefs.snapshots."
OMITTED_XATTR = b"user.tidefs.omitted"
VOLUMES_XATTR = b"user.tidefs.volumes"
"""A mount relays requests through these attributes: see `client/vfs/snapshot_xattrs.py`."""


@method(0x0720)
class CreateOwnSnapshot(Request[Snapshot]):
    """``CreateSnapshot`` for an owner. ``nonce``: NONCE_BYTES random bytes. NOT_PERMITTED for
    another user; OVER_QUOTA at a limit. ``is_temporary``: the leader removes the snapshot when the
    sender's session ends."""

    inode: int
    uid: int
    name: bytes
    nonce: bytes
    is_temporary: bool = False


@method(0x0721)
class RemoveOwnSnapshot(Request[Done]):
    """``RemoveSnapshot`` for an owner. A snapshot that does not exist counts as removed, so the
    request can be repeated."""

    inode: int
    uid: int
    name: bytes


class ScheduleState(Message):
    """A schedule. ``problem``: cause and remedy if its last run failed."""

    directory: int
    hourly: int
    daily: int
    problem: str


class ScheduleSet(Message):
    """The new schedule, and how many snapshots it deletes now. ``is_pending``: its first run has
    not ended yet.

    ``is_withheld``: the schedule is unchanged, because the new one would delete ``deleted`` more
    snapshots than it does, which hold ``held_bytes``.
    """

    schedule: ScheduleState
    deleted: int
    is_pending: bool
    is_withheld: bool = False
    held_bytes: int = 0


@method(0x0722)
class SetOwnSchedule(Request[ScheduleSet]):
    """``SetSchedule`` for an owner; None leaves a number as it is. The schedule runs at once.
    ``may_delete``: it may delete snapshots that the present schedule retains."""

    inode: int
    uid: int
    hourly: int | None
    daily: int | None
    may_delete: bool = True


OwnerChange = CreateOwnSnapshot | RemoveOwnSnapshot | SetOwnSchedule


class ListedSnapshot(Message):
    """A snapshot and the space that it holds; None: the space is not known."""

    snapshot: Snapshot
    held_bytes: int | None


class SnapshotPage(Message):
    """Some snapshots of a directory, the oldest first, and its schedule. ``after``: for the next
    request; 0: this is the last page."""

    snapshots: list[ListedSnapshot]
    schedule: ScheduleState
    after: int


@method(0x0723)
class ListOwnSnapshots(Request[SnapshotPage]):
    """List snapshots for any user who may read the directory. A page fits an extended attribute."""

    inode: int
    after: int = 0


class SchedulePage(Message):
    """Some schedules, by directory. An empty page is the last one."""

    schedules: list[ScheduleState]


@method(0x0724)
class ListSchedules(Request[SchedulePage]):
    """List the schedules of the cluster that follow the schedule of the directory ``after``."""

    after: int = 0


class VolumeRoots(Message):
    """The root inodes of all volumes: the value of VOLUMES_XATTR."""

    roots: list[int]


class Relayed(Message):
    """The value of an attribute: the encoded reply, or an error if ``code`` is not 0."""

    reply: bytes
    code: int = 0
    detail: str = ""
