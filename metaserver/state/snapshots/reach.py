"""Determines which snapshots contain an inode, and so need its data.

A snapshot *reaches* an inode if, at its epoch, a chain of names led from its directory to the
inode. This never changes afterwards. The search follows the back references upwards. Each was valid
for a range of epochs, so the cost depends on the depth and on the renames, not on the number of
snapshots.

An undecided case preserves the data. A snapshot from before the migration has no back references,
and reaches its whole volume. All snapshots of a volume reach an inode whose search takes more than
REACH_STEPS_MAX steps.
"""

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from ....fs.replicated_limits import REACH_STEPS_MAX
from .. import keys
from ..earlier.snapshots import EarlierSnapshots
from ..kv import KeyValue
from ..tables.chunk_map import is_mapped
from ..tables.inode import Inode, decoded
from .preserved import SnapshotList, SnapshotRecord, Version, Versions, newest_of

_CACHED_MAX = 4_096


class _Containment(NamedTuple):
    """An inode was in or below a directory at the epochs from ``first`` to ``last``."""

    directory: int
    first: int
    last: int


class SnapshotReach:
    """Computes reachability from the records alone; its caches only save time."""

    def __init__(
        self, kv: KeyValue, snapshots: SnapshotList, versions: Versions, earlier: EarlierSnapshots
    ) -> None:
        self._kv = kv
        self._snapshots = snapshots
        self._versions = versions
        self._earlier = earlier
        self._containments: dict[int, tuple[list[_Containment], int]] = {}
        self._holders: dict[tuple[int, int], int] = {}
        self._spans: dict[tuple[int, int], bytes | None] = {}
        self._earlier_spans: dict[int, list[Version]] = {}

    def forget(self) -> None:
        """Clear the caches. Call this when snapshots, back references or spans change."""
        self._containments.clear()
        self._holders.clear()
        self._spans.clear()
        self._earlier_spans.clear()

    def reaches(self, snapshot: SnapshotRecord, inode: Inode) -> bool:
        """Whether a snapshot contains an inode, given in its version at that snapshot. The root of
        another volume is reached if it was mounted in the snapshot; its contents are not."""
        if inode.volume != snapshot.volume:
            above = (
                self.inode_at(inode.mounted_in, snapshot.epoch) if inode.is_mount_point else None
            )
            if above is None or above.volume != snapshot.volume:
                return False
            inode = above
        if self._earlier.includes(snapshot.epoch):
            return True
        containments = self._above(inode.number, snapshot.epoch, snapshot.epoch)
        return any(
            containment is None or containment.directory == snapshot.directory
            for containment in containments
        )

    def holder(self, key: bytes, until: int) -> int:
        """The epoch of the newest live snapshot up to ``until`` that can read this record of the
        chunk map or of inline data; 0: none can."""
        number = keys.first_number(key)
        epoch = newest_of(self._snapshots.live, until)
        if key[:1] != keys.MAP:
            return self._newest_reaching(number, epoch)
        slot = keys.last_number(key)
        found = self._newest_reaching(number, self._last_mapped(number, slot, epoch))
        # A slot is part of its file for one contiguous range of epochs, which may begin later.
        return found if found and is_mapped(self._spans_at(number, found), slot) else 0

    def inode_at(self, number: int, epoch: int) -> Inode | None:
        """An inode as it was at a snapshot."""
        packed = self._versions.value_at(keys.numbered(keys.INODE, number), epoch)
        return None if packed is None else decoded(packed)

    def _last_mapped(self, number: int, slot: int, epoch: int) -> int:
        """The newest live snapshot up to ``epoch`` at which a slot was part of the file. The
        records of detached chunks are deleted later, and newer snapshots do not read them."""
        if not epoch or is_mapped(self._spans_at(number, epoch), slot):
            return epoch
        if number not in self._earlier_spans:
            self._trim_caches()
            key = keys.numbered(keys.SPANS, number)
            self._earlier_spans[number] = list(self._versions.of_key(key))
        earlier = (version for version in self._earlier_spans[number] if version.epoch < epoch)
        last = max(
            (version.epoch for version in earlier if is_mapped(version.value, slot)), default=0
        )
        return newest_of(self._snapshots.live, last)

    def _spans_at(self, number: int, epoch: int) -> bytes | None:
        if (number, epoch) not in self._spans:
            self._trim_caches()
            key = keys.numbered(keys.SPANS, number)
            self._spans[number, epoch] = self._versions.value_at(key, epoch)
        return self._spans[number, epoch]

    def _newest_reaching(self, number: int, epoch: int) -> int:
        if epoch and (number, epoch) not in self._holders:
            self._trim_caches()
            self._holders[number, epoch] = self._search(number, epoch)
        return self._holders.get((number, epoch), 0)

    def _search(self, number: int, epoch: int) -> int:
        inode = self.inode_at(number, epoch)
        if inode is None:
            return 0  # it was created later, or its data was deleted earlier
        in_volume = self._snapshots.of_volume(inode.volume)
        newest = newest_of(in_volume, epoch)
        last_earlier = self._earlier.last_epoch
        if newest > last_earlier:
            found = 0
            for containment in self._above(number, last_earlier, newest):
                if containment is None:
                    return newest
                own = newest_of(
                    self._snapshots.of_directory(containment.directory), containment.last
                )
                if own >= containment.first and self._snapshots.at(own).volume == inode.volume:
                    found = max(found, own)
                if found == newest:
                    break
            if found:
                return found
            newest = newest_of(in_volume, last_earlier)
        return newest if newest and self.inode_at(number, newest) else 0

    def _above(self, number: int, first: int, last: int) -> Iterator[_Containment | None]:
        """The inode itself and all its ancestors in a range of epochs. None: there are too many."""
        waiting = [_Containment(number, first, last)]
        steps = 0
        while waiting:
            below = waiting.pop()
            yield below
            containments, cost = self._containments_of(below.directory)
            steps += cost
            if steps > REACH_STEPS_MAX:
                yield None
                return
            for directory, since, until in containments:
                if since <= below.last and until >= below.first:
                    waiting.append(
                        _Containment(directory, max(since, below.first), min(until, below.last))
                    )

    def _containments_of(self, number: int) -> tuple[list[_Containment], int]:
        """The directories in which an inode has had a name, and the number of records read."""
        if number in self._containments:
            return self._containments[number]
        prefix = keys.numbered(keys.BACK_REFERENCE, number)
        rows = list(islice(self._versions.indexed(prefix), REACH_STEPS_MAX + 1))
        present = islice(self._kv.scan(prefix), REACH_STEPS_MAX + 1)
        rows += [(key, keys.NUMBER_MAX, True) for key, _ in present]
        containments: list[_Containment] = []
        changed: dict[bytes, int] = {}
        for key, epoch, exists in rows:
            if exists:
                containments.append(
                    _Containment(int.from_bytes(key[9:17], "big"), changed.get(key, 0) + 1, epoch)
                )
            changed[key] = epoch
        self._trim_caches()
        self._containments[number] = containments, len(rows)
        return self._containments[number]

    def _trim_caches(self) -> None:
        if len(self._containments) + len(self._holders) + len(self._spans) > _CACHED_MAX:
            self.forget()
