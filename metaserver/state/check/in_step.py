"""Tables whose keys begin with the number of an inode, read in step with the inodes.

So each table is read once, in order, whatever its size. Memory has one record of each.
"""

from collections.abc import Iterable, Iterator

from ..keys import NUMBER_MAX
from ..kv import KeyValue

END = NUMBER_MAX + 1
"""Above all inode numbers."""


class InStep:
    """One table. Ask for inodes in the order of their numbers."""

    def __init__(self, kv: KeyValue, prefix: bytes) -> None:
        self._rows = iter(kv.scan(prefix))
        self._next = b"", b""
        self.inode = 0
        """The inode of the next record; END: there is none."""
        self._advance()

    def of(self, inode: int) -> Iterable[tuple[bytes, bytes]]:
        """The records of one inode. Read them all."""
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
