"""Back references: the names of each inode, so that its paths are found without a search.

Each name has one. The first one of an inode in key order is its *primary link*. Snapshots
preserve back references like names.
"""

from collections.abc import Iterator
from typing import NamedTuple

from .. import keys
from ..kv import KeyValue


class Link(NamedTuple):
    """One name of an inode."""

    directory: int
    cookie: int
    name: bytes


class BackReferences:
    """The names of all inodes, by inode."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def of(self, inode: int, after: Link | None = None) -> Iterator[Link]:
        """The names of an inode that follow ``after``; by default all, the primary link first."""
        start = b"" if after is None else key_of(inode, after.directory, after.cookie)
        for key, name in self._kv.scan(keys.numbered(keys.BACK_REFERENCE, inode), start):
            yield Link(int.from_bytes(key[9:17], "big"), keys.last_number(key), name)

    def primary_directory(self, inode: int) -> int:
        """The directory of the primary link; 0: the inode has no name."""
        for key, _ in self._kv.scan(keys.numbered(keys.BACK_REFERENCE, inode)):
            return int.from_bytes(key[9:17], "big")
        return 0

    def set(self, inode: int, directory: int, cookie: int, name: bytes | None) -> None:
        """Add a back reference, or remove it (None)."""
        if name is None:
            self._kv.delete(key_of(inode, directory, cookie))
        else:
            self._kv.put(key_of(inode, directory, cookie), name)


def key_of(inode: int, directory: int, cookie: int) -> bytes:
    """The key of a back reference."""
    return keys.tripled(keys.BACK_REFERENCE, inode, directory, cookie)
