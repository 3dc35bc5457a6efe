"""Remembers the directories that other clients have changed. Does no I/O: the caller passes the
time.

Programs use the creation of a name as a lock. If the mount buffered it and then lost its session
lease, another client could create the same name, and no later merge could restore the exclusion.
So in a *shared* directory such a creation waits for the servers.

The leader states with each write lease whether a directory is shared. This table adds the changes
that the mount has seen itself, and outlasts a failover, which empties the leader's table.
"""

from collections import OrderedDict
from typing import Any

from ...fs.limits import SHARED_DIRECTORIES_MAX
from ...fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Rename,
    RenameFlags,
)

_MS = 10**6


def excludes_in(request: Change[Any]) -> int:
    """The directory in which a request creates a name only if that is free; 0: there is none."""
    if isinstance(request, MakeDirectory | MakeSymlink | Link):
        return request.parent
    if isinstance(request, Create) and request.exclusive:
        return request.parent
    if isinstance(request, Rename) and request.flags & RenameFlags.NOREPLACE:
        return request.new_parent
    return 0


class SharedDirectories:
    """The shared directories of one client; the least recently used are evicted first."""

    def __init__(self, capacity: int = SHARED_DIRECTORIES_MAX) -> None:
        self._capacity = capacity
        self._until_ns: OrderedDict[int, int] = OrderedDict()
        self.inodes = self._until_ns.keys()
        """A live view, which includes expired entries. A test of it costs no Python call."""

    def note(self, directory: int, now_ns: int, shared_ms: int) -> None:
        """Record that a directory is shared for at least this long."""
        if shared_ms > 0:
            until_ns = self._until_ns.pop(directory, now_ns)
            self._until_ns[directory] = max(until_ns, now_ns + shared_ms * _MS)
            if len(self._until_ns) > self._capacity:
                self._until_ns.popitem(last=False)

    def is_shared(self, directory: int, now_ns: int) -> bool:
        until_ns = self._until_ns.pop(directory, now_ns)
        if until_ns > now_ns:
            self._until_ns[directory] = until_ns
        return until_ns > now_ns
