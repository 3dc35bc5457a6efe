"""Snapshots from before the end of the migration.

Such a snapshot has no back references, so it reaches its whole volume, and preserves the data of
all files there. Its versions were stored without index rows and charges. After the migration a
background pass adds those. Until that pass is complete, a read visits these snapshots, which are at
most SNAPSHOTS_MAX, one by one.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice

from .. import keys
from ..kv import KeyValue
from ..records import Totals
from ..snapshots.preserved import Version, Versions, index_row

_COMPLETE = b"\xff"
"""The cursor of the completed background pass. It sorts after all versions."""


class EarlierSnapshots:
    """Which snapshots precede the end of the migration, and the pass that indexes them."""

    def __init__(self, kv: KeyValue, epochs: Sequence[int], totals: Totals) -> None:
        """``epochs``: a live view of the sorted epochs of all snapshots."""
        self._kv = kv
        self._epochs = epochs
        self._totals = totals
        self._cursor = kv.get(keys.INDEX_CURSOR) or b""
        """The stored key of the last version that the pass has indexed."""

    @property
    def last_epoch(self) -> int:
        """Exactly the snapshots with a higher epoch have back references."""
        return self._totals.migrated_index

    def includes(self, epoch: int) -> bool:
        """Whether a snapshot lacks back references."""
        return epoch <= self.last_epoch

    def count_unindexed(self) -> int:
        """How many of the oldest snapshots may have versions that are not in the index."""
        if self._cursor == _COMPLETE:
            return 0
        return bisect_left(self._epochs, self._totals.migrated_index)

    @property
    def is_indexing(self) -> bool:
        """Whether ``index_next`` has work."""
        return self.count_unindexed() > 0

    def must_be_indexed(self, version: Version) -> bool:
        """Whether a version is in the index for certain."""
        is_passed = keys.preserved(version.epoch, version.key) <= self._cursor
        return version.epoch > self.last_epoch or is_passed

    def index_next(self, versions: Versions, most: int) -> list[Version]:
        """Index the next ``most`` versions of these snapshots, and return them."""
        found = islice(versions.all(self._cursor), most)
        older = [version for version in found if version.epoch < self._totals.migrated_index]
        for version in older:
            self._kv.put(*index_row(version))
        is_last = len(older) < most
        self._cursor = _COMPLETE if is_last else keys.preserved(older[-1].epoch, older[-1].key)
        self._kv.put(keys.INDEX_CURSOR, self._cursor)
        return older

    def forget_cursor(self) -> None:
        """Delete the cursor once none of these snapshots is left."""
        if self._cursor and not bisect_left(self._epochs, self._totals.migrated_index):
            self._cursor = b""
            self._kv.delete(keys.INDEX_CURSOR)
