"""Cursors over the tables that are keyed by inode number, advanced together with the inode scan.

Each table is read once, in order, whatever its size. Only one record of each table is in memory.
"""

from collections.abc import Iterable, Iterator

from ..keys import NUMBER_MAX
from ..kv import KeyValue

END = NUMBER_MAX + 1
"""Above all inode numbers."""


class TableCursor:
    """A cursor over one table. Inodes must be requested in increasing order."""

    def __init__(self, kv: KeyValue, prefix: bytes) -> None:
        self._rows = iter(kv.scan(prefix))
        self._next = b"", b""
        self.inode = 0
        """The inode of the next record; END: there is none."""
        self._advance()

    def of(self, inode: int) -> Iterable[tuple[bytes, bytes]]:
        """Return the records of one inode. The caller must consume all of them."""
        return self._records() if self.inode == inode else ()

    def _records(self) -> Iterator[tuple[bytes, bytes]]:
        inode = self.inode
        while self.inode == inode:
            row = self._next
            self._advance()
            yield row

    def _advance(self) -> None:
        row = next(self._rows, None)
        if row is None:
            self.inode = END
        else:
            self._next = row
            self.inode = int.from_bytes(row[0][1:9], "big")
