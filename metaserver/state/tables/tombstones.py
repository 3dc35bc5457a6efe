"""The handles of the chunks that truncations have removed from files.

A chunk that a truncation removes leaves a *tombstone*, its handle at its index, so that a late
Commit cannot bring back a chunk that may be deleted at any time. The handles issued for one index
only increase, so the highest suffices. (A chunk from another file may have a lower handle than an
earlier chunk at its index: then the tombstone stays beside it.) The leader checks that a handle was
issued for this file and index, because only the leader knows its reservations.

No Commit can name an alias, so an alias neither leaves a tombstone nor removes one.
"""

from itertools import islice

from ....fs.codec import pack, unpack_stored
from .. import keys
from ..kv import KeyValue
from ..records import FIRST_ALIAS


class Tombstones:
    """The tombstones of all files, by inode and index."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def at(self, inode: int, index: int) -> int:
        """The handle in a tombstone; 0: there is none."""
        packed = self._kv.get(keys.paired(keys.DROPPED, inode, index))
        return 0 if packed is None else int(unpack_stored(packed))

    def put(self, inode: int, index: int, handle: int) -> None:
        """Record a removed chunk."""
        if handle < FIRST_ALIAS:
            highest = max(handle, self.at(inode, index))
            self._kv.put(keys.paired(keys.DROPPED, inode, index), pack(highest))

    def drop_if_below(self, inode: int, index: int, handle: int) -> None:
        """Delete a tombstone, if the chunk that takes its index has a higher handle."""
        if self.at(inode, index) < handle < FIRST_ALIAS:
            self._kv.delete(keys.paired(keys.DROPPED, inode, index))

    def count(self, inode: int, most: int) -> int:
        """The number of a file's tombstones, up to ``most``."""
        return len(list(islice(self._kv.scan(keys.numbered(keys.DROPPED, inode)), most)))

    def drop_some(self, inode: int, most: int) -> int:
        """Delete up to ``most`` tombstones of a deleted file, and return their number."""
        found = list(islice(self._kv.scan(keys.numbered(keys.DROPPED, inode)), most))
        for key, _ in found:
            self._kv.delete(key)
        return len(found)
