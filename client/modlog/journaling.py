"""What write-back needs of the journal, in which its changes outlive the process."""

from collections.abc import Collection
from typing import TYPE_CHECKING, Protocol

from ...fs.codec import Buffer
from ..salvage.changes import Salvage
from .log import Record, WriteBackLog

if TYPE_CHECKING:
    from .views import LastSeen


class Journaling(Protocol):
    """Implemented in `client/journal/`. A method that returns False has failed to store something,
    and no further change may be buffered until ``prepare`` succeeds."""

    id: int
    is_ready: bool
    """Whether there is space for the next change."""

    @property
    def streams(self) -> Collection[int]:
        """The files with buffered data that is only in memory. Always the same object."""

    def attach(self, changes: WriteBackLog, last_seen: LastSeen, salvage: Salvage) -> None:
        """Must precede all other calls."""

    def prepare(self, length: int = 0) -> bool:
        """Try to make ``is_ready`` true, with space for ``length`` further bytes."""

    def check(self) -> None:
        """Notice if the files were deleted."""

    def changed(self, record: Record, payload: bytes) -> bool:
        """Store a record that was added or merged. ``payload``: what it has gained."""

    def wrote(self, record: Record, offset: int, data: Buffer) -> bool:
        """Store a buffered write to chunks, or note that its file is one of the ``streams``."""

    def catch_up(self, inode: int = 0) -> bool:
        """Store the data of one of the ``streams``; 0: of all."""

    def unapplied(self, record: Record, *, is_parked: bool = False) -> None:
        """Note a change that goes to salvage. The journal retains it while that lacks changes."""

    def unparked(self, inode: int) -> None:
        """Note that the parked data of a file is stored, or that nobody misses it."""

    def sent(self) -> bool:
        """Note the changes that have left the log. Returns whether it retains some of them."""

    async def sync(self) -> None:
        """Try to put the journal on stable storage."""

    def hand_over(self) -> None:
        """Note that the offline log has taken all changes. They stay in the journal until ``sent``
        says that the offline log is on stable storage."""

    @property
    def has_all(self) -> bool:
        """Whether the journal has each change of the log, with all its data."""

    def erase(self) -> None:
        """Delete all stored changes, if the log is empty and none is retained."""
