"""The vfs's interface to the offline emulation of the servers (`client/coda/disconnected/`)."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from ...fs.attributes import Attributes
from ...fs.messages.base import Message, Request
from ...fs.messages.meta import Node
from ..coda.disconnected.doubts import Doubts
from ..coda.disconnected.inode_numbers import InodeNumbers
from ..coda.disconnected.records import Doubt, Origin
from ..coda.disconnected.servers import LogWrites, WriteBack
from ..modlog.log import Record, SentBatch
from ..servers.interface import HeldLocks


class LocalServers(Protocol):
    """The local emulation of the servers."""

    locks: HeldLocks | None
    """The locks that the emulation takes over from the servers and later hands back."""

    write_back: WriteBack | None
    """Notified when the emulation starts and when it ends."""

    interrupted: Callable[[], None]
    """Called when the mount goes offline, comes back, or has lost its session."""

    log_writes: LogWrites | None

    doubts: Doubts

    numbers: InodeNumbers

    @property
    def emulates(self) -> bool:
        """Whether the emulation is answering requests."""
        ...

    def learn(self, request: Request[Any], reply: Message) -> None:
        """Record the servers' result for a change that was applied locally first."""
        ...

    def catch_up(self) -> None:
        """Store all results of the servers so far. A mount that is killed and then starts offline
        shows only the stored results."""
        ...

    def take_over(self, changes: Sequence[Record], sent: SentBatch) -> dict[int, Attributes]:
        """Take over these changes from the write-back log. The first of them may have been
        ``sent``. Returns the attributes of the inodes after the changes."""
        ...

    def check_reachable(self, what: str) -> None:
        """Raise NOT_CACHED if no server is reachable."""
        ...

    def needs_servers(self, what: str, *, publishes: bool = False) -> AbstractContextManager[None]:
        """A context for work that needs the servers. Raises NOT_CACHED as soon as the mount goes
        offline or, with ``publishes``, the session expires."""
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
        doubt: Doubt | None = None,
        is_append: bool = False,
        written_ns: int | None = None,
    ) -> Node | None:
        """Log that a file's contents are those of its newest container, until the servers have
        them.

        ``base`` is the version on which they were made. Returns None if the servers are reachable
        and must get the contents. ``always``: the servers were tried and cannot accept them now.
        ``doubt``: the requests that may have sent them already.
        """
        ...

    async def sync(self) -> None:
        """Put all offline changes on stable storage."""
        ...
