"""What the parts of `assembly.py` call in the components of a mount that are built on them."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import NamedTuple, Protocol

from ....fs.errors import TideError
from ...cache.claim_rule import ClaimRule
from ...servers.interface import HeldLocks


class LogWrites(Protocol):
    """Logs what was written to a file that is still open, as an offline fsync(2) does."""

    async def __call__(self, inode: int, *, appends: bool) -> None:
        """``appends``: log even a large file that was only appended to."""


class CutOff(Protocol):
    """Called just before emulation starts, and before an emulating mount becomes disconnected."""

    def __call__(self, *, is_disconnected: bool) -> None: ...


class MountParts(NamedTuple):
    """These components exist only after the parts, which therefore get a function for them."""

    locks: HeldLocks
    hand_over: Callable[[], None]
    """Passes the write-back log to ``LogWriter.take_over``, before emulation starts."""
    cut_off: CutOff
    resume: Callable[[Iterable[int]], None]
    """Resumes write-back after reconnecting. In the given directories, the remote entries may
    differ from those that the emulator reported, even at the same version."""
    interrupted: Callable[[], None]
    """Called when the mount goes offline, reconnects or loses its session."""
    changed_elsewhere: Callable[[list[int]], None]
    """Called with inodes that other clients are about to change."""
    holds_ended: Callable[[list[int]], Awaitable[None] | None]
    """Waits until no fetch delays the recall of these inodes."""
    sync_with_log: Callable[[int], None]
    """Called with the other files of a set when one of them is created or stored offline."""
    rely_on: Callable[[int], None]
    """Called with a file that may have entered the hoard: see ``Containers.rely_on``."""
    log_writes: LogWrites
    must_review: Callable[[], bool]
    """Whether open files must be compared with the servers before the mount is connected."""
    must_stay_offline: Callable[[], bool]
    """Whether the cache may have files that the servers have lost (`lost_history.py`)."""
    blocked_changes: Callable[[], Collection[int]]
    """See ``ConnectionOwner.blocked_changes``."""
    lack_of_space: Callable[[int], TideError | None]
    """See ``Causes.lack_of_space``."""
    is_in_paused_volume: Callable[[int], bool]
    written: Callable[[], Collection[int]]
    """The files that are open for writing."""
    forget_names: Callable[[int], None]
    """Drops the vfs's entries of a directory."""
    claim_rule: ClaimRule
