"""Checks that directories can be reached from the root of their volume."""

from collections.abc import Iterator

from ....fs.attributes import Kind
from ..entries import Reconnect
from ..keys import INODE, numbered
from ..tables.catalog import Tables
from ..tables.inode import Inode, decoded
from .finding import Finding

CACHED_MAX = 100_000
"""The size of the cache of reachable directories. Most others are children of a cached one."""


class Reach:
    """Follows the parents of directories upwards."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._reached: set[int] = set()

    def check(self, directory: Inode, packed: bytes) -> Iterator[Finding]:
        """Report a directory that is in a cycle. Another check reports a missing parent."""
        if not directory.links or not self._is_in_cycle(directory):
            return
        parent = self._tables.inodes.get(directory.parent)
        names = () if parent is None else self._tables.names.listing(parent.number, 0)
        name = next((one.name for one in names if one.inode == directory.number), b"")
        repair = Reconnect(directory.number, packed, directory.parent, name)
        what = f"directory {directory.number}"
        yield Finding(what, "it cannot be reached from a root", (repair,))

    def _is_in_cycle(self, directory: Inode) -> bool:
        """Brent's cycle detection: the anchor is moved up after 1, 2, 4, ... steps."""
        at, anchor, steps, limit = directory, directory.number, 0, 1
        while at.number not in self._reached and at.mounted_in:
            packed = self._tables.kv.get(numbered(INODE, at.mounted_in))
            if packed is None or (at := decoded(packed)).kind is not Kind.DIRECTORY:
                return False
            if at.number == anchor:
                return True
            steps += 1
            if steps == limit:
                anchor, steps, limit = at.number, 0, 2 * limit
        if len(self._reached) >= CACHED_MAX:
            self._reached.clear()
        self._reached.add(directory.number)
        return False
