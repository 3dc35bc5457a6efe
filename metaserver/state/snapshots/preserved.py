"""The records of all snapshots, and the preserved versions of records, by snapshot and by key.

A version is stored under the epoch of a snapshot. A snapshot reads the first version at its own
epoch or a later one, and otherwise the current record.

An index has the epochs of each key, so one seek finds that version. The oldest snapshots may be
missing from the index (``earlier/snapshots.py``), and are then visited one by one.
"""

import heapq
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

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
    """All snapshots. Each sequence of epochs is sorted, and read only for callers.

    A snapshot is in ``epochs``, ``_by_epoch`` and ``_floors`` from ``add`` to ``forget``, as is its
    stored record. ``mark_removed`` moves it from ``live`` to ``removed``, so ``epochs`` is the
    union of those two. ``extended`` and the other ``_by_`` tables cover exactly the live snapshots,
    and have no empty lists.
    """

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


# --- preserved versions --------------------------------------------------------------------------

_PREFIX_BYTES = len(keys.numbered(keys.PRESERVED, 0))
_SEPARATOR = b"\0"
"""No name contains this byte, so the index sorts in key order."""
_SUFFIX_BYTES = len(keys.numbered(_SEPARATOR, 0))
_ABSENT = b""
_PRESENT = b"\1"
_MERGED_MAX = 8
"""Up to this number of later snapshots, scanning each is faster than using the index."""
_SKIPPED_MAX = 4
"""After this number of irrelevant index rows of one key, a seek is faster."""


class Version(NamedTuple):
    """The value of a record at a snapshot. ``value`` None: the record did not exist."""

    key: bytes
    epoch: int
    value: bytes | None


class Versions:
    """All preserved versions."""

    def __init__(
        self,
        kv: KeyValue,
        snapshots: SnapshotList,
        count_unindexed: Callable[[], int],
    ) -> None:
        """``count_unindexed``: how many of the oldest snapshots may be missing from the index."""
        self._kv = kv
        self._epochs = snapshots.epochs
        self._count_unindexed = count_unindexed

    def put(self, version: Version) -> None:
        """Add a version."""
        self._kv.put(*stored_row(version))
        self._kv.put(*index_row(version))

    def delete(self, key: bytes, epoch: int) -> None:
        """Delete a version."""
        self._kv.delete(keys.preserved(epoch, key))
        self._kv.delete(_index_key(key, epoch))

    # --- by key

    def at(self, key: bytes, epoch: int) -> Version | None:
        """The version that is stored under exactly this epoch."""
        stored = self._kv.get(keys.preserved(epoch, key))
        return None if stored is None else Version(key, epoch, _value(stored))

    def first(self, key: bytes, since: int, stop: int = keys.NUMBER_MAX) -> Version | None:
        """The first version of a record with an epoch from ``since`` to ``stop - 1``."""
        epochs = self._epochs
        at = bisect_left(epochs, since)
        end = bisect_left(epochs, stop)
        indexed = min(end, max(at + 1, self._count_unindexed()))
        for position in range(at, indexed):
            if (version := self.at(key, epochs[position])) is not None:
                return version
        if indexed < end:
            prefix = keys.VERSION_INDEX + key + _SEPARATOR
            for row, _ in self._kv.scan(prefix, _index_key(key, epochs[indexed] - 1)):
                epoch = keys.last_number(row)
                return self.at(key, epoch) if epoch < stop else None
        return None

    def value_at(self, key: bytes, epoch: int) -> bytes | None:
        """The value of a record at a snapshot."""
        version = self.first(key, epoch)
        return self._kv.get(key) if version is None else version.value

    def of_key(self, key: bytes) -> Iterator[Version]:
        """All versions of a record, the oldest first."""
        since = 0
        while (version := self.first(key, since)) is not None:
            yield version
            since = version.epoch + 1

    def indexed(self, prefix: bytes) -> Iterator[tuple[bytes, int, bool]]:
        """Key, epoch, and whether the record existed, of the indexed versions with a prefix."""
        for row, flag in self._kv.scan(keys.VERSION_INDEX + prefix):
            yield row[1:-_SUFFIX_BYTES], keys.last_number(row), flag == _PRESENT

    # --- by snapshot

    def of_epoch(self, epoch: int, prefix: bytes = b"", after: bytes = b"") -> Iterator[Version]:
        """The versions that are stored under an epoch, with keys above ``after``, by key."""
        begin = keys.preserved(epoch, after) if after else b""
        for key, stored in self._kv.scan(keys.preserved(epoch, prefix), begin):
            yield Version(key[_PREFIX_BYTES:], epoch, _value(stored))

    def all(self, after: bytes = b"") -> Iterator[Version]:
        """All versions after a stored key, by epoch and key."""
        for key, stored in self._kv.scan(keys.PRESERVED, after):
            yield Version(key[_PREFIX_BYTES:], keys.first_number(key), _value(stored))

    def since(self, epoch: int, prefix: bytes, after: bytes, stop: bytes) -> Iterator[Version]:
        """Versions from an epoch on, of the keys with a prefix between ``after`` and ``stop``, by
        key and epoch. The first version of each key is among them."""
        at = bisect_left(self._epochs, epoch)
        if at < self._count_unindexed() or len(self._epochs) - at <= _MERGED_MAX:
            return self._merged(self._epochs[at:], prefix, after)
        return self._from_index(epoch, len(self._epochs) - at, prefix, after, stop)

    def _merged(self, epochs: Sequence[int], prefix: bytes, after: bytes) -> Iterator[Version]:
        return heapq.merge(*(self.of_epoch(epoch, prefix, after) for epoch in epochs))

    def _from_index(
        self, epoch: int, later: int, prefix: bytes, after: bytes, stop: bytes
    ) -> Iterator[Version]:
        """Scan the index. It also has keys that only older snapshots need; if there are too many,
        scanning the ``later`` snapshots is faster than skipping those keys."""
        rows = self._kv.scan(keys.VERSION_INDEX + prefix, keys.VERSION_INDEX + after)
        seen = b""
        skipped = 0
        skips_left = later * _MERGED_MAX
        while (found := next(rows, None)) is not None:
            row, flag = found
            key = row[1:-_SUFFIX_BYTES]
            if key >= stop:
                return
            if key > after and (at := keys.last_number(row)) >= epoch:
                after = key
                yield (flag == _PRESENT and self.at(key, at)) or Version(key, at, None)
                continue
            skips_left -= key > after
            if skips_left < 0:
                yield from self._merged(self._epochs[-later:], prefix, after)
                return
            seen, skipped = key, skipped + 1 if key == seen else 1
            if skipped == _SKIPPED_MAX:
                seek_key = _index_key(key, epoch - 1 if key > after else keys.NUMBER_MAX)
                rows = self._kv.scan(keys.VERSION_INDEX + prefix, seek_key)
                skipped = 0


def stored_row(version: Version) -> tuple[bytes, bytes]:
    """The key and the value under which a version is stored."""
    key, epoch, value = version
    return keys.preserved(epoch, key), _ABSENT if value is None else _PRESENT + value


def index_row(version: Version) -> tuple[bytes, bytes]:
    """The key and the value of a version in the index."""
    return _index_key(version.key, version.epoch), _ABSENT if version.value is None else _PRESENT


def _index_key(key: bytes, epoch: int) -> bytes:
    return keys.VERSION_INDEX + key + keys.numbered(_SEPARATOR, epoch)


def _value(stored: bytes) -> bytes | None:
    return None if stored == _ABSENT else stored[1:]
