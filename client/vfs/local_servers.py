"""Without servers: what a vfs uses of this machine's own answers (`client/coda/disconnected/`)."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ...fs.attributes import Attributes
from ...fs.messages.base import Message, Request
from ...fs.messages.meta import Node
from ..coda.disconnected.records import Origin
from ..coda.disconnected.servers import LogWrites, WriteBack
from ..modlog.log import Record, SentBatch
from ..servers.interface import HeldLocks


class LocalServers(Protocol):
    """This machine in place of the servers."""

    locks: HeldLocks | None
    """The locks that it takes over from the servers, and gives back."""

    write_back: WriteBack | None
    """Told when this machine begins to answer, and when it ends."""

    interrupted: Callable[[], None]
    """Called when the mount goes offline, comes back, or has lost its session."""

    log_writes: LogWrites | None

    @property
    def emulates(self) -> bool:
        """Whether this machine answers now."""
        ...

    def learn(self, request: Request[Any], reply: Message) -> None:
        """The servers have carried out a change that was made here first, with this result."""
        ...

    def take_over(self, changes: Sequence[Record], sent: SentBatch) -> dict[int, Attributes]:
        """This machine keeps these changes, which were made here first. The first ones may have
        been ``sent``. What the inodes are like after them."""
        ...

    def check_reachable(self, what: str) -> None:
        """NOT_CACHED while no server can be reached."""
        ...

    def needs_servers(self, what: str, *, publishes: bool = False) -> AbstractContextManager[None]:
        """For work that needs the servers: NOT_CACHED as soon as the mount is disconnected.
        ``publishes``: also when the session expires."""
        ...

    def store(
        self,
        inode: int,
        size: int,
        stored_bytes: int,
        mtime_ns: int | None,
        base: Origin,
        *,
        always: bool = False,
        was_sent: bool = False,
    ) -> Node | None:
        """The bytes of a file are those of its newest container, until the servers have them.
        ``base``: the version from which they were made. None: the servers can be reached, and
        must get them. ``always``: they were asked, and cannot take them now.
        ``was_sent``: they may have them already."""
        ...

    async def sync(self) -> None:
        """All changes that were made here are on stable storage."""
        ...
