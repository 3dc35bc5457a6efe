"""The space that is charged to each snapshot: see ``SnapshotUsage``.

Each preserved chunk and inline content has a *charge*, a record of its length. The sums of the
charges are stored for each snapshot and for the cluster.
"""

from collections.abc import Iterator

from ....fs.codec import pack, unpack
from ....fs.replicated_limits import CHUNK_BYTES
from .. import keys
from ..kv import KeyValue
from ..tables.chunk_map import END
from ..tables.counters import Counters
from .preserved import Version
from .reach import SnapshotReach

TOTAL = 0
"""In place of an epoch: all snapshots."""


class SnapshotCharges:
    """The charges and their sums."""

    def __init__(self, kv: KeyValue, reach: SnapshotReach) -> None:
        self._kv = kv
        self._reach = reach
        self.counters = Counters(kv, 1)

    def of(self, epoch: int) -> int:
        """The bytes that are accounted to a snapshot, or the TOTAL."""
        return self.counters.get(keys.numbered(keys.CHARGED_BYTES, epoch))[0]

    def length_of(self, handle: int) -> int:
        """The length that is charged for a chunk; 0: none."""
        charges = self._kv.scan(keys.numbered(keys.CHARGE, handle))
        return max((int(unpack(packed)) for _, packed in charges), default=0)

    def charge(self, version: Version) -> None:
        """Account for a version, unless it has no data or is charged already."""
        key = charge_key(version)
        if key is not None and self._kv.get(key) is None:
            length = self._length(version)
            self._kv.put(key, pack(length))
            self._add(version.epoch, length)

    def release(self, version: Version) -> None:
        """Delete the charge of a version, if it has one."""
        key = charge_key(version)
        if key is not None and (packed := self._kv.get(key)) is not None:
            self._kv.delete(key)
            self._add(version.epoch, -unpack(packed))

    def charges(self) -> Iterator[tuple[int, int]]:
        """(epoch, length) of every charge."""
        for key, packed in self._kv.scan(keys.CHARGE):
            yield keys.last_number(key), unpack(packed)

    def sums(self) -> dict[int, int]:
        """The stored sums, by epoch."""
        epochs = [keys.last_number(key) for key, _ in self._kv.scan(keys.CHARGED_BYTES)]
        return {epoch: self.of(epoch) for epoch in epochs}

    def _add(self, epoch: int, length: int) -> None:
        for account in (epoch, TOTAL):
            self.counters.add(keys.numbered(keys.CHARGED_BYTES, account), (length,))

    def _length(self, version: Version) -> int:
        """The length to charge. A chunk past the end of its file, which cluster version 2 may have
        preserved, counts in full."""
        if version.key[:1] == keys.INLINE:
            return len(version.value or b"")
        inode = self._reach.inode_at(keys.first_number(version.key), version.epoch)
        rest = (
            0 if inode is None else inode.size - keys.last_number(version.key) % END * CHUNK_BYTES
        )
        return rest if 0 < rest < CHUNK_BYTES else CHUNK_BYTES


def charge_key(version: Version) -> bytes | None:
    """The key of the charge of a version; None: it has no data."""
    table = version.key[:1]
    if version.value is None or table not in (keys.MAP, keys.INLINE):
        return None
    handle = unpack(version.value) if table == keys.MAP else 0
    return keys.tripled(keys.CHARGE, handle, keys.first_number(version.key), version.epoch)
