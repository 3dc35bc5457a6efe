"""The changes that a mount has acknowledged and cannot apply as made, for `tidefs salvage`."""

import errno
from collections.abc import Collection, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, Protocol

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.messages.base import Message
from ...fs.messages.meta import Change, MakeSymlink, RemoveXattr, Rename, SetAttributes, SetXattr


class Outcome(IntEnum):
    """What has become of a change. The numbers are stored."""

    LOST = 0
    """It was not applied."""
    WAITING = 1
    """Its data waits for space or for a replica. If its client ends, it is lost unless the next
    mount can store it (`client/journal/parked_writes.py`)."""
    COPIED = 2
    """Its file is a conflict copy."""
    MERGED = 3
    """Another client has created the same directory."""
    RESTRICTED = 4
    """Its inode has other permissions, so that no data gets more readers."""
    CONTESTED = 5
    """Its name may be a lock file that another client had too. The inode is the directory."""
    LOCK_LOST = 6
    """No change, but a lock that its process held. The process was fenced in the middle of its
    work."""
    JOURNALED = 7
    """It is in the journal of a mount that has ended. No file of the record has this number."""

    @property
    def label(self) -> str:
        """The value of ``LostChange.what`` for a change that was applied in another way."""
        labels = {self.COPIED: "conflict copy", self.MERGED: "merge", self.CONTESTED: "new names"}
        return labels.get(self, "permissions")


class Basis(Message):
    """What the replay rule needs to store WAITING data. ``before``: the file without the data.
    ``seen``: the file with it, and then the directories above, each with its own directory."""

    before: Attributes
    seen: list[tuple[Attributes, int]]


class LostChange(NamedTuple):
    """One such change. Successive changes of an inode are reported in their order."""

    inode: int
    what: str
    """The kind of change, for messages."""
    cause: TideError
    pieces: Sequence[tuple[int, bytes]] = ()
    """The written data, each piece with its offset."""
    size: int | None = None
    """The size of the file after a change of its contents."""
    entry: tuple[int, bytes] | None = None
    """The directory and the name that the change gives the inode, or removes."""
    arguments: str = ""
    """A sentence with what else a user needs to repeat the change."""
    is_link: bool = False
    """``entry`` is a further name of the inode."""
    outcome: Outcome = Outcome.LOST
    basis: Basis | None = None


class WriteError(NamedTuple):
    """An error of the write-back, and the inodes whose changes it concerns."""

    inodes: Collection[int]
    error: TideError


class RecordedLossError(TideError):
    """Changes are lost, and the record has them all. The detail names paths and the remedy."""

    def __str__(self) -> str:
        return self.detail


class Salvage(Protocol):
    """Saves the lost changes of one client."""

    def add(self, change: LostChange) -> None:
        """Receive a change, before the caches forget its names. This does not wait."""

    def add_lost_lock(self, inode: int, pid: int) -> None:
        """Receive a lock that a process has lost, before the caches forget the file's name."""

    def withdraw(self, inode: int) -> None:
        """Delete the WAITING change of a file, once all earlier changes are saved."""

    async def wait_saved(self) -> None:
        """Wait until each change is on stable storage, or has failed."""

    @property
    def unsaved_writes(self) -> int:
        """The number of changes whose data could not be saved."""

    @property
    def lacks_changes(self) -> bool:
        """Whether the disk has refused a change that is lost or still waits, and lacks it now."""

    def is_discarded(self, inodes: Collection[int]) -> bool:
        """Whether changes of these inodes were recorded, and the user has discarded them all."""

    def forget_discarded(self, inodes: Collection[int]) -> None:
        """Call at a new error of these inodes, which no earlier discard must clear."""

    def final_error(self, errors: Sequence[WriteError]) -> TideError | None:
        """The error with which the client ends, if any. Call after ``wait_saved``."""


class NoSalvage:
    """Implements ``Salvage`` for a caller that retains what it writes."""

    unsaved_writes = 0
    lacks_changes = False

    def add(self, change: LostChange) -> None:
        pass

    def add_lost_lock(self, inode: int, pid: int) -> None:
        pass

    def withdraw(self, inode: int) -> None:
        pass

    async def wait_saved(self) -> None:
        pass

    def is_discarded(self, inodes: Collection[int]) -> bool:
        return False

    def forget_discarded(self, inodes: Collection[int]) -> None:
        pass

    def final_error(self, errors: Sequence[WriteError]) -> TideError | None:
        return errors[0].error if errors else None


def is_volume_closed(error: TideError) -> bool:
    """Whether a volume is gone or read-only. Its writers cannot repeat their writes, so these
    are saved even if the error is reported."""
    return error.is_volume_gone or error.code is Code.READ_ONLY


def cause_of(error: TideError) -> str:
    """Why a change is lost. The general text of a code is omitted where it would mislead: most
    codes for EIO speak of chunks and devices, and a moved volume has all its files."""
    is_misleading = error.errno == errno.EIO or error.data.is_moved or error.code is Code.MERGED
    return error.detail if error.detail and is_misleading else str(error)


def arguments_of(request: Change[Any]) -> str:
    """The value of ``LostChange.arguments``."""
    match request:
        case Rename():
            return f"The old name is {quoted(request.name)}"
        case MakeSymlink():
            return f"The target is {quoted(request.target)}"
        case SetXattr():  # the notation of setfattr(1)
            return f"It sets {quoted(request.name)} to 0x{request.value.hex()}"
        case RemoveXattr():
            return f"It removes {quoted(request.name)}"
        case SetAttributes() if values := new_attributes(request):
            return f"It sets {', '.join(values)}"
    return ""


def new_attributes(request: SetAttributes) -> list[str]:
    """Each attribute that a request sets, with a value for chmod(1), touch(1) and the like."""
    values = {
        "mode": None if request.mode is None else f"{request.mode:o}",
        "uid": request.uid,
        "gid": request.gid,
        "size": request.size,
        "atime": "now" if request.atime_now else _time(request.atime_ns),
        "mtime": "now" if request.mtime_now else _time(request.mtime_ns),
    }
    return [f"{name} {value}" for name, value in values.items() if value is not None]


def quoted(name: bytes) -> str:
    """A name or a path within a sentence."""
    return repr(name.decode(errors="backslashreplace"))


def _time(time_ns: int | None) -> str | None:
    return None if time_ns is None else f"@{time_ns // 10**9}"
