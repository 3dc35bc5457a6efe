"""The records of all snapshots, with indexes in memory, so that no lookup visits all of them."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from ....fs.codec import decode, pack
from ....fs.messages.base import Message
from ....fs.snapshot_inodes import NUMBER_END
from .. import keys
from ..kv import KeyValue


class SnapshotRecord(Message):
    """One snapshot. ``epoch`` is the index of the entry that created it. ``removed``: its preserved
    versions await deletion. A snapshot that is not removed is *live*."""

    epoch: int
    number: int
    directory: int
    name: bytes
    made_ns: int
    volume: int
    nonce: bytes
    floor: int
    removed: bool = False


class SnapshotList:
    """All snapshots. Each sequence of epochs is sorted, and read only for callers."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self.epochs: list[int] = []
        """The epochs of live and removed snapshots."""
        self.live: list[int] = []
        self.removed: list[int] = []
        self.extended = 0
        """The number of live snapshots that have a number in the extended range."""
        self._floors: list[int] = []
        self._by_epoch: dict[int, SnapshotRecord] = {}
        self._by_number: dict[int, SnapshotRecord] = {}
        self._by_name: dict[tuple[int, bytes], SnapshotRecord] = {}
        self._by_directory: dict[int, list[int]] = {}
        self._by_volume: dict[int, list[int]] = {}
        for _, packed in kv.scan(keys.SNAPSHOT):
            self._enter(decode(SnapshotRecord, packed))

    @property
    def floor(self) -> int:
        """The highest write floor of any snapshot."""
        return self._floors[-1] if self._floors else 0

    @property
    def directories(self) -> Collection[int]:
        """The directories that have live snapshots."""
        return self._by_directory.keys()

    def at(self, epoch: int) -> SnapshotRecord:
        """The snapshot with one of ``epochs``."""
        return self._by_epoch[epoch]

    def numbered(self, number: int) -> SnapshotRecord | None:
        """The live snapshot with this number."""
        return self._by_number.get(number)

    def named(self, directory: int, name: bytes) -> SnapshotRecord | None:
        """The live snapshot of a directory with this name."""
        return self._by_name.get((directory, name))

    def of_directory(self, directory: int) -> Sequence[int]:
        """The epochs of the live snapshots of a directory."""
        return self._by_directory.get(directory, ())

    def of_volume(self, volume: int) -> Sequence[int]:
        """The epochs of the live snapshots in a volume."""
        return self._by_volume.get(volume, ())

    def add(self, record: SnapshotRecord) -> None:
        """Add the newest snapshot."""
        self._put(record)
        self._enter(record)

    def mark_removed(self, record: SnapshotRecord) -> None:
        """Remove a live snapshot. Its record stays until ``forget``."""
        epoch = record.epoch
        self._by_epoch[epoch] = replace(record, removed=True)
        self._put(self._by_epoch[epoch])
        _remove(self.live, epoch)
        insort(self.removed, epoch)
        del self._by_number[record.number], self._by_name[record.directory, record.name]
        self.extended -= record.number >= NUMBER_END
        for index, key in (self._by_directory, record.directory), (self._by_volume, record.volume):
            _remove(index[key], epoch)
            if not index[key]:
                del index[key]

    def forget(self, epoch: int) -> None:
        """Delete the record of a removed snapshot."""
        self._kv.delete(keys.numbered(keys.SNAPSHOT, epoch))
        _remove(self._floors, self._by_epoch.pop(epoch).floor)
        _remove(self.epochs, epoch)
        _remove(self.removed, epoch)

    def _put(self, record: SnapshotRecord) -> None:
        self._kv.put(keys.numbered(keys.SNAPSHOT, record.epoch), pack(record))

    def _enter(self, record: SnapshotRecord) -> None:
        epoch = record.epoch
        self._by_epoch[epoch] = record
        self.epochs.append(epoch)
        insort(self._floors, record.floor)
        if record.removed:
            self.removed.append(epoch)
            return
        self.live.append(epoch)
        self._by_number[record.number] = self._by_name[record.directory, record.name] = record
        self.extended += record.number >= NUMBER_END
        self._by_directory.setdefault(record.directory, []).append(epoch)
        self._by_volume.setdefault(record.volume, []).append(epoch)


def newest_of(epochs: Sequence[int], until: int) -> int:
    """The highest of sorted epochs that is not above ``until``; 0: there is none."""
    at = bisect_right(epochs, until)
    return epochs[at - 1] if at else 0


def _remove(ordered: list[int], value: int) -> None:
    del ordered[bisect_left(ordered, value)]
