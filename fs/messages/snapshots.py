"""Snapshots of directories, and the trash (method numbers 0x07..)."""

from .base import Done, Message, Request, method
from .meta import Change


class Snapshot(Message):
    """A snapshot of a directory tree, within one volume. ``number`` is part of its inode numbers:
    see `fs/snapshot_inodes.py`. ``made_ns``: the wall-clock time of its creation."""

    number: int
    directory: int
    name: bytes
    made_ns: int


class Schedule(Message):
    """The numbers of hourly and daily snapshots to retain of a directory. 0 disables that kind."""

    directory: int
    hourly: int
    daily: int


class Snapshots(Message):
    """Snapshots, oldest first, and the schedules."""

    snapshots: list[Snapshot]
    schedules: list[Schedule]


@method(0x0701)
class CreateSnapshot(Change[Snapshot]):
    """Create a snapshot of a directory. It contains all changes that were acknowledged.

    EXISTS: the directory has a snapshot of this name. A request with the ``nonce`` of an existing
    snapshot returns that snapshot. The leader sets ``floor``: chunks that were written at or below
    this version are never written again.
    """

    directory: int
    name: bytes
    nonce: bytes = b""
    floor: int = 0


@method(0x0702)
class RemoveSnapshot(Change[Done]):
    """Delete a snapshot. NO_ENTRY: the directory has no snapshot of this name."""

    directory: int
    name: bytes


@method(0x0704)
class SetSchedule(Change[Done]):
    """Set the ``Schedule`` of a directory. If both numbers are 0, the schedule is removed and its
    snapshots remain."""

    directory: int
    hourly: int
    daily: int


@method(0x0703)
class ListSnapshots(Request[Snapshots]):
    """List the snapshots of one directory, or of all directories (0)."""

    directory: int = 0


class ChangedName(Message):
    """A name whose inode differs between two snapshots. Inode 0 means that the name does not
    exist."""

    directory: int
    name: bytes
    before: int
    after: int
    was_directory: bool
    is_directory: bool


class Changes(Message):
    """One page of changes. ``inodes``: those with changed data or attributes. ``behind`` is the
    cursor for the next request, until ``end``."""

    names: list[ChangedName]
    inodes: list[int]
    behind: bytes
    end: bool


@method(0x0706)
class ListChanges(Request[Changes]):
    """List the changes in a volume between two snapshots of one directory, given by their numbers
    (`fs/snapshot_inodes.py`)."""

    since: int
    until: int
    behind: bytes = b""
    exact: bool = False
    """Also list directories with another mtime or consistency mode, and files with other chunks,
    whose writes may be uncommitted. Ignore unlisted extended attributes."""


@method(0x0705)
class SetTrash(Change[Done]):
    """Set how long a volume retains deleted files; 0 deletes them immediately. ``volume`` 0 sets
    the default for all volumes without their own setting."""

    volume: int
    seconds: int
