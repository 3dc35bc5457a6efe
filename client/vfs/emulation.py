"""What the vfs must know, beyond ``MetaServers``, if the mount can emulate its servers."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from ..locks.processes import CheckUse
from ..modlog.log import Record, SentBatch
from ..modlog.write_back import WriteBack
from ..servers.maybe_awaitable import MaybeAwaitable


class Emulation(Protocol):
    """The emulation of the servers on this machine."""

    check_use: CheckUse | None

    @property
    def is_active(self) -> bool:
        """Whether the emulator serves requests now."""

    def sending(self, records: Sequence[Record], sent: SentBatch, journal: int) -> None:
        """See ``WriteBackUsers``. ``journal``: the id of the log's journal."""

    def accepted(self, records: Iterable[Record], journal: int, taken: int) -> None:
        """See ``WriteBackUsers``. ``taken``: the number of changes that have left the log."""

    def keeps_writes(self, inode: int) -> bool:
        """Whether a restart would add unpublished writes of this file to the offline log."""

    def sync_directory(self, inode: int, write_back: WriteBack) -> MaybeAwaitable[None]:
        """Make the changes of names durable."""

    def fetching(self, inode: int) -> AbstractContextManager[None]:
        """Enclose the fetch of a file. Raises NOT_CACHED if the mount stops waiting for the
        servers."""

    def check_reachable(self, inode: int) -> None:
        """Raise NOT_CACHED if a fetch of the file must not be attempted."""

    def to_remote(self, inode: int) -> int:
        """The number of an inode on the servers."""


class NoEmulation:
    """Implements ``Emulation`` for a mount that always waits for its servers."""

    check_use: CheckUse | None = None
    is_active = False

    def sending(self, records: Sequence[Record], sent: SentBatch, journal: int) -> None:
        pass

    def accepted(self, records: Iterable[Record], journal: int, taken: int) -> None:
        pass

    def keeps_writes(self, inode: int) -> bool:
        return False

    def sync_directory(self, inode: int, write_back: WriteBack) -> MaybeAwaitable[None]:
        """Changes that are not in the write-back log were durable when they returned."""
        return write_back.flush() if write_back.is_any else None

    def fetching(self, inode: int) -> AbstractContextManager[None]:
        return nullcontext()

    def check_reachable(self, inode: int) -> None:
        pass

    def to_remote(self, inode: int) -> int:
        return inode
