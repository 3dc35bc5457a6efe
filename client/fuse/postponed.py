"""Work that a request leaves undone, because the next request usually makes it unnecessary.

| work                                             | unnecessary after                |
|--------------------------------------------------|----------------------------------|
| recording an open (`client/vfs/cached_opens.py`) | its RELEASE                      |
| closing the barrier of a buffered removal        | the next request of the remover  |

One rule keeps both safe: **the work is done before anything else runs in the process**, whether
that is a message from a server, a timer, a task, or a request that could depend on it. The request
loop has ``catch_up`` called at that point (`fs/ports/reactor.py`). So no other part of the client
needs to know of postponed work.
"""

from collections.abc import Callable, Collection

import msgspec

from ..vfs.interface import UnsettledOpens
from .protocol.opcodes import Opcode
from .unprocessed_replies import ASYNCHRONOUS

FORGETS = frozenset(map(int, (Opcode.FORGET, Opcode.BATCH_FORGET)))
"""The requests that show nothing to any thread."""
OF_READERS = frozenset(map(int, (Opcode.OPEN, Opcode.GETATTR, Opcode.FLUSH, Opcode.RELEASE)))
"""The requests whose handlers call ``settle_opens`` themselves, if they need it."""


class PostponedRemoval(msgspec.Struct):
    """``thread`` has removed a name of ``inode``. ``close`` hides the name from other threads."""

    thread: int
    inode: int
    close: Callable[[], None]


class Postponed:
    """The postponed work of one mount."""

    def __init__(self) -> None:
        self.is_allowed = False
        """Whether ``catch_up`` will be called before anything but a request is handled."""
        self.removal: PostponedRemoval | None = None
        self.handles: Collection[int] = ()
        """The handles of the unsettled opens."""
        self._opens: UnsettledOpens | None = None

    def watch(self, opens: UnsettledOpens) -> None:
        """Take charge of the opens of the mount's own mode."""
        self._opens = opens
        self.handles = opens.handles

    def settle_opens(self) -> None:
        """Record all opens."""
        if self._opens is not None:
            self._opens.settle()

    def before_request(self, opcode: int, thread: int) -> None:
        """End the removal. A request of the remover shows that the kernel has dropped the name."""
        if self.removal and thread == self.removal.thread and opcode not in ASYNCHRONOUS:
            self.removal = None
        else:
            self.close_removal()

    def close_removal(self) -> None:
        """Close the barrier of the removal, if there is one."""
        removal = self.removal
        self.removal = None
        if removal is not None:
            removal.close()

    def catch_up(self) -> None:
        """Do all postponed work, and allow no more."""
        self.is_allowed = False
        if self.handles:
            self.settle_opens()
        if self.removal is not None:
            self.close_removal()
