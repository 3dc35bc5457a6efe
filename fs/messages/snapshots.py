"""Snapshots of directories, and the trash (method numbers 0x07..)."""

from .base import Done, Message, Request, method
from .meta import Change


class Snapshot(Message):
    """How a directory was, with everything below it in the same volume. ``number`` is in the inode
    numbers: see `fs/snapshot_inodes.py`. ``made_ns``: the time of day."""

    number: int
    directory: int
    name: bytes
    made_ns: int


class Schedule(Message):
    """Snapshots of a directory that are made each hour and each day, and how many are kept of each
    kind; 0: none are made."""

    directory: int
    hourly: int
    daily: int


class Snapshots(Message):
    """All of them, the oldest first, and the schedules."""

    snapshots: list[Snapshot]
    schedules: list[Schedule]


@method(0x0701)
class CreateSnapshot(Change[Snapshot]):
    """Remember a directory as it is. It has all changes whose makers were told that they are done.

    EXISTS when the directory has a snapshot of this name. ``nonce``: one that was made with the
    same one is the answer. ``floor`` is for the leader: chunks that were written at this version or
    an older one are not written any more.
    """

    directory: int
    name: bytes
    nonce: bytes = b""
    floor: int = 0


@method(0x0702)
class RemoveSnapshot(Change[Done]):
    """Forget a snapshot. NO_ENTRY when there is none of this name."""

    directory: int
    name: bytes


@method(0x0704)
class SetSchedule(Change[Done]):
    """Make snapshots of a directory by a schedule: see ``Schedule``. With twice 0 the schedule
    ends; what was made by it stays."""

    directory: int
    hourly: int
    daily: int


@method(0x0703)
class ListSnapshots(Request[Snapshots]):
    """Those of one directory, or of all (0)."""

    directory: int = 0


class ChangedName(Message):
    """A name that leads to another inode than before. 0: there was none, or is none any more."""

    directory: int
    name: bytes
    before: int
    after: int
    was_directory: bool
    is_directory: bool


class Changes(Message):
    """Some of the changes. ``inodes``: those with other bytes or attributes. Ask for those behind
    ``behind`` until the ``end``."""

    names: list[ChangedName]
    inodes: list[int]
    behind: bytes
    end: bool


@method(0x0706)
class ListChanges(Request[Changes]):
    """What was changed in a volume between two snapshots of one directory, which are named by their
    numbers (`fs/snapshot_inodes.py`)."""

    since: int
    until: int
    behind: bytes = b""


@method(0x0705)
class SetTrash(Change[Done]):
    """Keep for so long what is deleted in a volume; 0: delete it at once. ``volume`` 0: in all
    volumes for which nothing else was set."""

    volume: int
    seconds: int
