"""Decides which calls that can take a lock file must wait for the servers. Does no I/O.

Programs use the creation of a name as a lock. If the mount buffered such a *claim* and then lost
its session lease, another client could create the same name, and no later merge could restore the
exclusion. So a claim waits while the mount has a rival, except in a *new* directory: one that the
mount has just made, and that no other client is known to have used.
"""

from collections import OrderedDict
from typing import Any

from ...fs.limits import NEW_DIRECTORY_MS
from ...fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Rename,
    RenameFlags,
)
from ...fs.ports.clock import Clock, elapsed_ns
from ..servers.known_rivals import KnownRivals


def excludes_in(request: Change[Any]) -> int:
    """The directory in which a request creates a name only if that is free; 0: there is none."""
    if isinstance(request, MakeDirectory | MakeSymlink | Link):
        return request.parent
    if isinstance(request, Create) and request.exclusive:
        return request.parent
    if isinstance(request, Rename) and request.flags & RenameFlags.NOREPLACE:
        return request.new_parent
    return 0


class ClaimRule:
    """The rule for one client."""

    def __init__(self, rivals: KnownRivals, clock: Clock) -> None:
        self.rivals = rivals
        """A hot path tests ``rivals.exist`` first, which costs no Python call."""
        self._clock = clock
        self._new_until_ns: OrderedDict[int, int] = OrderedDict()

    def made(self, directory: int) -> None:
        """Record that this mount has made a directory."""
        now_ns = elapsed_ns(self._clock)
        while next(iter(self._new_until_ns.values()), now_ns) < now_ns:
            self._new_until_ns.popitem(last=False)
        self._new_until_ns[directory] = now_ns + NEW_DIRECTORY_MS * 10**6

    def used_elsewhere(self, directory: int) -> None:
        """Record that another client has read or changed a directory."""
        self._new_until_ns.pop(directory, None)

    def is_new(self, directory: int) -> bool:
        until_ns = self._new_until_ns.get(directory)
        return until_ns is not None and elapsed_ns(self._clock) < until_ns

    def must_wait(self, directory: int) -> bool:
        """Whether a claim in a directory waits for the servers. 0: the change is no claim."""
        return self.rivals.exist and bool(directory) and not self.is_new(directory)
