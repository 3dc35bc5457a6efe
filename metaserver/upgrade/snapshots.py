"""Snapshots until the migration is complete: without an index, charges or back references."""

from itertools import islice

from ...fs.replicated_limits import SNAPSHOTS_MAX
from ..state import keys
from ..state.earlier.snapshots import EarlierSnapshots
from ..state.history import History
from ..state.snapshots.preserved import Version, Versions, newest_of, stored_row
from .rules import Rules


class ReplayEarlierSnapshots(EarlierSnapshots):
    """All snapshots are earlier ones until the migration is complete."""

    @property
    def last_epoch(self) -> int:
        return super().last_epoch or keys.NUMBER_MAX

    def count_unindexed(self) -> int:
        return super().count_unindexed() if self._totals.migrated_index else len(self._epochs)


class ReplayVersions(Versions):
    rules: Rules

    def put(self, version: Version) -> None:
        if self.rules.indexed_versions:
            super().put(version)
        else:
            self._kv.put(*stored_row(version))


class ReplayHistory(History):
    earlier_class = ReplayEarlierSnapshots
    versions_class = ReplayVersions
    versions: ReplayVersions
    rules: Rules

    @property
    def snapshots_max(self) -> int:
        return super().snapshots_max if self.rules.indexed_versions else SNAPSHOTS_MAX

    def sweep(self, most: int) -> list[tuple[int, int]]:
        if self.rules.indexed_versions:
            return super().sweep(most)
        unpinned: list[tuple[int, int]] = []
        while most > 0 and self.list.removed:
            epoch = self.list.removed[0]
            found = list(islice(self.versions.of_epoch(epoch), most))
            for version in found:
                unpinned += self._pass_on(version)
            most -= len(found)
            if most > 0:
                self.list.forget(epoch)
        return unpinned

    def _holder(self, key: bytes, until: int) -> int:
        if self.rules.indexed_versions:
            return super()._holder(key, until)
        return newest_of(self.list.live, until)

    def _store(self, version: Version) -> None:
        if self.rules.indexed_versions:
            super()._store(version)
        else:
            self.versions.put(version)

    def _drop(self, version: Version) -> None:
        if self.rules.indexed_versions:
            super()._drop(version)
        else:
            self.versions.delete(version.key, version.epoch)
            self.reach.forget()
