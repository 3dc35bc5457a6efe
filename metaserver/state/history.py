"""What snapshots need: records as they were before they were changed.

A snapshot costs nothing when it is made. Later the first change of a record keeps what the record
was, under the number of the newest snapshot, as copy-on-write does with blocks (Hitz, Lau and
Malcolm 1994, section 5.1, for WAFL). A snapshot reads what was kept for it or for the next one
after it, and else the present record.

When a snapshot is removed, the one before it gets what it has not kept itself, a bounded number of
records with each entry of the log.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from ...fs.codec import decode, pack, unpack
from ...fs.messages.base import Message
from . import keys
from .kv import KeyValue

_KEPT = frozenset(
    key[0] for key in (keys.INODE, keys.DENTRY, keys.LISTING, keys.XATTR, keys.INLINE)
) | {keys.MAP[0], keys.SPANS[0], keys.BACK_REFERENCE[0]}
"""The tables that have files and their names."""
_MAP = keys.MAP[0]
_PREFIX_BYTES = len(keys.numbered(keys.KEPT, 0))
_ABSENT = b""
_THERE = b"\1"


class SnapshotRecord(Message):
    """One snapshot. ``epoch`` is the index of the entry that made it. ``removed``: what was kept
    for it is still to be deleted."""

    epoch: int
    number: int
    directory: int
    name: bytes
    made_ns: int
    volume: int
    nonce: bytes
    floor: int
    removed: bool = False


class History:
    """A key-value store that keeps what is needed before it changes it."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self.get: Callable[[bytes], bytes | None] = kv.get
        self.scan = kv.scan
        self.put: Callable[[bytes, bytes], None]
        self.delete: Callable[[bytes], bool]
        self._records: list[SnapshotRecord] = []
        self._use([decode(SnapshotRecord, packed) for _, packed in kv.scan(keys.SNAPSHOT)])

    def _use(self, records: list[SnapshotRecord]) -> None:
        """Without snapshots a change costs nothing more."""
        self._records = records
        self.epochs = [record.epoch for record in records]
        living = [record.epoch for record in records if not record.removed]
        self._newest = living[-1] if living else 0
        self.directories = frozenset(one.directory for one in records if not one.removed)
        """Those that have snapshots."""
        self.put = self._put if living else self._kv.put
        self.delete = self._delete if living else self._kv.delete

    # --- snapshots

    @property
    def snapshots(self) -> Sequence[SnapshotRecord]:
        """Those that were not removed, the oldest first."""
        return [record for record in self._records if not record.removed]

    @property
    def floor(self) -> int:
        """Chunks that were written at this version or an older one are not written any more."""
        return max((record.floor for record in self._records), default=0)

    def begin(self, record: SnapshotRecord) -> None:
        """Keep from now on what is changed."""
        self._kv.put(keys.numbered(keys.SNAPSHOT, record.epoch), pack(record))
        self._use([*self._records, record])

    def end(self, record: SnapshotRecord) -> None:
        """A snapshot is removed; ``sweep`` does the rest."""
        removed = replace(record, removed=True)
        self._kv.put(keys.numbered(keys.SNAPSHOT, record.epoch), pack(removed))
        self._use([removed if one.epoch == record.epoch else one for one in self._records])

    @property
    def has_removed(self) -> bool:
        """Whether there is anything to sweep."""
        return any(record.removed for record in self._records)

    def sweep(self, most: int) -> tuple[list[int], int]:
        """Give what was kept for removed snapshots to earlier ones, or delete it; ``most`` records.
        The answer has the chunks that no snapshot has any more, and the number of records."""
        unpinned: list[int] = []
        swept = 0
        while swept < most and self.has_removed:
            at = next(at for at, record in enumerate(self._records) if record.removed)
            epoch, before = self.epochs[at], self.epochs[at - 1] if at else 0
            kept = keys.numbered(keys.KEPT, epoch)
            found = list(islice(self._kv.scan(kept), most - swept))
            for key, value in found:
                self._kv.delete(key)
                earlier = keys.kept(before, key[_PREFIX_BYTES:])
                if before and self._kv.get(earlier) is None:
                    self._kv.put(earlier, value)
                elif key[_PREFIX_BYTES] == _MAP and value != _ABSENT:
                    unpinned += self._unpin(unpack(value[1:]))
            swept += len(found)
            if swept < most:
                self._kv.delete(keys.numbered(keys.SNAPSHOT, epoch))
                self._use(self._records[:at] + self._records[at + 1 :])
        return unpinned, swept

    # --- records

    def _put(self, key: bytes, value: bytes) -> None:
        if key[0] in _KEPT:
            self._keep(key)
        self._kv.put(key, value)

    def _delete(self, key: bytes) -> bool:
        if key[0] in _KEPT:
            self._keep(key)
            kept = keys.kept(self._newest, key)
            if self._newest == self.epochs[-1] and self._kv.get(kept) == _ABSENT:
                self._kv.delete(kept)  # what came and went between two snapshots takes no room
        return self._kv.delete(key)

    def _keep(self, key: bytes) -> None:
        if self.changed_since(self._newest, key):
            return
        value = self._kv.get(key)
        self._kv.put(keys.kept(self._newest, key), _ABSENT if value is None else _THERE + value)
        if value is not None and key[0] == _MAP:
            self._pin(unpack(value))

    def changed_since(self, epoch: int, key: bytes) -> bool:
        """Whether a record was changed after a snapshot."""
        later = self.epochs[bisect_left(self.epochs, epoch) :]
        return any(self._kv.get(keys.kept(one, key)) is not None for one in later)

    def earlier(self, key: bytes) -> Iterator[bytes]:
        """What a record was at snapshots after which it was changed."""
        kept = (self._kv.get(keys.kept(epoch, key)) for epoch in self.epochs)
        return (value[1:] for value in kept if value)

    # --- chunks

    def is_pinned(self, handle: int) -> bool:
        """Whether a snapshot has a chunk that its file does not have any more."""
        return bool(self._records) and self._kv.get(keys.numbered(keys.PINNED, handle)) is not None

    def pinned(self) -> Iterator[tuple[int, int]]:
        """Each such chunk, and how often it was kept."""
        for key, packed in self._kv.scan(keys.PINNED):
            yield keys.last_number(key), unpack(packed)

    def _pin(self, handle: int) -> None:
        key = keys.numbered(keys.PINNED, handle)
        packed = self._kv.get(key)
        self._kv.put(key, pack(1 if packed is None else unpack(packed) + 1))

    def _unpin(self, handle: int) -> list[int]:
        key = keys.numbered(keys.PINNED, handle)
        packed = self._kv.get(key)
        count = 1 if packed is None else unpack(packed)
        if count > 1:
            self._kv.put(key, pack(count - 1))
            return []
        self._kv.delete(key)
        return [handle]

    def kept_for(
        self, epoch: int, prefix: bytes, after: bytes
    ) -> Iterator[tuple[bytes, int, bytes | None]]:
        """The records behind ``after`` that were changed between a snapshot and the next one: key,
        ``epoch``, and what it was; None: there was none."""
        begin = keys.kept(epoch, after) if after else b""
        for key, value in self._kv.scan(keys.kept(epoch, prefix), begin):
            yield key[_PREFIX_BYTES:], epoch, None if value == _ABSENT else value[1:]

    def kept(self) -> Iterator[tuple[int, bytes, bytes | None]]:
        """Everything that was kept: epoch, key, and the value, None: there was none."""
        for key, value in self._kv.scan(keys.KEPT):
            value_then = None if value == _ABSENT else value[1:]
            yield keys.first_number(key), key[_PREFIX_BYTES:], value_then


class Past:
    """The store as it was at a snapshot. Read only."""

    def __init__(self, kv: KeyValue, history: History, epoch: int) -> None:
        self._kv = kv
        self._history = history
        self._epoch = epoch

    def _later(self) -> Sequence[int]:
        epochs = self._history.epochs
        return epochs[bisect_left(epochs, self._epoch) :]

    def get(self, key: bytes) -> bytes | None:
        if key[0] in _KEPT:
            for epoch in self._later():
                kept = self._kv.get(keys.kept(epoch, key))
                if kept is not None:
                    return None if kept == _ABSENT else kept[1:]
        return self._kv.get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        if not prefix or prefix[0] not in _KEPT:
            yield from self._kv.scan(prefix, after)
            return
        order = [self._history.kept_for(epoch, prefix, after) for epoch in self._later()]
        order.append((key, keys.NUMBER_MAX, value) for key, value in self._kv.scan(prefix, after))
        last = None
        for key, _, value in heapq.merge(*order):
            if key != last and value is not None:
                yield key, value
            last = key

    def put(self, key: bytes, value: bytes) -> None:
        raise AssertionError("a snapshot is not changed")

    def delete(self, key: bytes) -> bool:
        raise AssertionError("a snapshot is not changed")
