"""The lock table: held locks and waiting ones, as keys and values. It makes no decisions.

| key                                                  | value (codec.pack)                        |
|------------------------------------------------------|-------------------------------------------|
| ``h`` inode, kind, mode, size, start, session, owner | (end, pid, token, ticket, after_loss)     |
| ``w`` inode, ticket                                  | (kind, mode, start, end, who, pid)        |
| ``u`` session, owner, ticket                         | inode: where this owner waits             |
| ``k`` session, owner, inode                          | number of this owner's locks on the inode |
| ``q`` session                                        | number of held and waiting locks          |
| ``j`` inode, kind                                    | number of held locks                      |
| ``a`` inode                                          | nothing: an exclusive lock expired there  |
| 0xce inode                                           | nothing: its range locks are confined     |

``u``, ``k``, ``q`` and ``j`` are derived from the others (the state check compares them). "who" is
a session and an owner, mode is 1 for exclusive, size is the number of bits of a lock's length. So
locks that overlap a range are found among thousands by a few short scans, one for each existing
size. A waiting presence lock has ``True`` after its pid.
"""

from collections.abc import Iterable, Iterator

from ....fs.codec import pack, unpack
from ....fs.flight_recorder import recorder
from ....fs.messages.locks import LockKind
from .. import keys
from ..kv import KeyValue
from ..records import Totals
from .by_owner import LocksByOwner
from .ranges import LockRecord, Owner, by_start

_KINDS = {int(kind): kind for kind in LockKind}
INDEXED_MIN = 4
"""Fewer locks are read again for each request, so that most locked files take no memory."""


class Locks:
    """All locks of all inodes."""

    def __init__(self, kv: KeyValue, totals: Totals) -> None:
        self._kv = kv
        self._totals = totals
        self._by_owner: dict[tuple[int, LockKind], LocksByOwner] = {}

    # --- by inode

    def held(self, inode: int, kind: LockKind) -> list[LockRecord]:
        """The held locks, by start."""
        found = self._kv.scan(keys.lock_prefix(inode, kind))
        return sorted((_held(*pair) for pair in found), key=by_start)

    def by_owner(self, inode: int, kind: LockKind) -> LocksByOwner:
        """The held locks, valid until the next change."""
        found = self._by_owner.get((inode, kind))
        if found is None:
            found = LocksByOwner(self.held(inode, kind))
            if found.count >= INDEXED_MIN:
                self._by_owner[inode, kind] = found
        return found

    def is_appended_by_another(self, inode: int, session: int) -> bool:
        """Whether another session holds the append lock of a file."""
        return any(lock.session != session for lock in self.held(inode, LockKind.APPEND))

    def overlapping(
        self, inode: int, kind: LockKind, start: int, end: int, modes: Iterable[bool]
    ) -> Iterator[Iterator[LockRecord]]:
        """The locks held in one of these modes that overlap the range from ``start`` to ``end -
        1``: for each mode and size, a run that is sorted by start."""
        for mode in modes:
            for size in self._sizes(inode, kind, mode):
                yield self._run(keys.lock_prefix(inode, kind, mode, size), size, start, end)

    def _run(self, prefix: bytes, size: int, start: int, end: int) -> Iterator[LockRecord]:
        first = max(0, start + 1 - (1 << size))  # earlier locks end before the range
        for key, packed in self._kv.scan(prefix, prefix + first.to_bytes(8, "big")):
            lock = _held(key, packed)
            if lock.start >= end:
                return
            if lock.end > start:
                yield lock

    def _sizes(self, inode: int, kind: LockKind, mode: bool) -> Iterator[int]:
        prefix = keys.lock_prefix(inode, kind, mode)
        after = b""
        while True:
            found = next(iter(self._kv.scan(prefix, after)), None)
            if found is None:
                return
            size = keys.lock_of(found[0])[3]
            yield size
            after = prefix + bytes([size + 1])

    def count_held(self, inode: int, kind: LockKind) -> int:
        """The number of held locks."""
        return self._number(keys.paired(keys.HELD_COUNT, inode, kind))

    def count_of(self, owner_key: Owner, inode: int) -> int:
        """The number of locks of any kind that an owner holds on an inode."""
        return self._number(keys.tripled(keys.LOCKED_BY, owner_key.session, owner_key.owner, inode))

    def waiting(self, inode: int, kind: LockKind) -> list[LockRecord]:
        """The waiting locks, by ticket."""
        found = (_waiting(*pair) for pair in self._kv.scan(keys.numbered(keys.WAITING, inode)))
        return [lock for lock in found if lock.kind is kind]

    def wait_of(self, inode: int, ticket: int) -> LockRecord | None:
        """The waiting lock with this ticket."""
        if not 0 < ticket <= keys.NUMBER_MAX:
            return None
        key = keys.paired(keys.WAITING, inode, ticket)
        packed = self._kv.get(key)
        return None if packed is None else _waiting(key, packed)

    def is_lost(self, inode: int) -> bool:
        """Whether an exclusive lock expired, and no lock was granted since."""
        return self._kv.get(keys.numbered(keys.LOST, inode)) is not None

    def set_lost(self, inode: int, lost: bool) -> None:
        key = keys.numbered(keys.LOST, inode)
        if lost:
            self._kv.put(key, b"")
        else:
            self._kv.delete(key)

    def is_confined(self, inode: int) -> bool:
        """Whether the range locks of a file exclude all range locks of other sessions. That lasts
        from the grant of a presence lock (`shared_memory.py`) until the file has no range lock."""
        return self._kv.get(keys.numbered(keys.CONFINED, inode)) is not None

    def confine(self, inode: int) -> None:
        """Confine the range locks of a file to the one session that has any."""
        self._kv.put(keys.numbered(keys.CONFINED, inode), b"")

    def locked_after(self, inode: int) -> Iterator[int]:
        """Yield the inodes above ``inode`` that have locks, in order.

        Scanning the held locks suffices: a lock waits only on an inode on which another is held.
        """
        while True:
            after = keys.lock_prefix(inode, 255)
            found = next(iter(self._kv.scan(keys.HELD, after)), None)
            if found is None:
                return
            inode = keys.first_number(found[0])
            yield inode

    # --- by owner and by session

    def waits_of(self, owner_key: Owner) -> list[LockRecord]:
        """The waiting locks of one owner, by ticket."""
        prefix = keys.paired(keys.WAITS_OF, owner_key.session, owner_key.owner)
        return [lock for lock in self._waits(prefix) if lock.kind is owner_key.kind]

    def waits_in(self, session: int) -> list[LockRecord]:
        """The waiting locks of a session."""
        return list(self._waits(keys.numbered(keys.WAITS_OF, session)))

    def holds_any(self, owner_key: Owner) -> bool:
        """Whether the owner with this number holds any lock of any kind."""
        prefix = keys.paired(keys.LOCKED_BY, owner_key.session, owner_key.owner)
        return next(iter(self._kv.scan(prefix)), None) is not None

    def inodes_of(self, session: int) -> list[int]:
        """The inodes on which a session holds locks, by number."""
        prefix = keys.numbered(keys.LOCKED_BY, session)
        return sorted({keys.last_number(key) for key, _ in self._kv.scan(prefix)})

    def count(self, session: int) -> int:
        """The number of held and waiting locks of a session."""
        return self._number(keys.numbered(keys.LOCK_COUNT, session))

    # --- changes

    def change(self, before: Iterable[LockRecord], after: Iterable[LockRecord]) -> None:
        """Replace one owner's locks of one inode and kind."""
        old = {*before}
        new = {*after}
        for lock in old - new:
            _record("lock removed", lock)
            self._kv.delete(_held_key(lock))
        for lock in new - old:
            _record("lock granted", lock)
            self._kv.put(
                _held_key(lock),
                pack((lock.end, lock.pid, lock.token, lock.ticket, lock.after_loss)),
            )
        any_lock = next(iter(old or new), None)
        if any_lock is None:
            return
        if len(old) != len(new):
            self._count_held(any_lock, len(new) - len(old))
        if (index := self._by_owner.get((any_lock.inode, any_lock.kind))) is not None:
            for lock in old - new:
                index.remove(lock)
            for lock in new - old:
                index.add(lock)
            if index.count < INDEXED_MIN:
                del self._by_owner[any_lock.inode, any_lock.kind]

    def add_wait(self, lock: LockRecord) -> None:
        """Add a waiting lock, under ``lock.ticket``."""
        _record("lock queued", lock)
        self._kv.put(
            keys.paired(keys.WAITING, lock.inode, lock.ticket),
            pack(
                (
                    lock.kind,
                    lock.exclusive,
                    lock.start,
                    lock.end,
                    lock.session,
                    lock.owner,
                    lock.pid,
                    *([True] if lock.confines else []),
                )
            ),
        )
        self._kv.put(
            keys.tripled(keys.WAITS_OF, lock.session, lock.owner, lock.ticket), pack(lock.inode)
        )
        self._totals.locks_waiting += 1
        self._count(lock.session, 1)

    def drop_wait(self, lock: LockRecord) -> None:
        """Remove a waiting lock."""
        self._kv.delete(keys.paired(keys.WAITING, lock.inode, lock.ticket))
        self._kv.delete(keys.tripled(keys.WAITS_OF, lock.session, lock.owner, lock.ticket))
        self._totals.locks_waiting -= 1
        self._count(lock.session, -1)

    def drop_inode(self, inode: int) -> None:
        """Delete all locks of an inode that is deleted."""
        for kind in LockKind:
            for lock in self.held(inode, kind):
                self.change([lock], [])
            for lock in self.waiting(inode, kind):
                self.drop_wait(lock)
        self.set_lost(inode, False)

    def _count_held(self, lock: LockRecord, more: int) -> None:
        key = keys.tripled(keys.LOCKED_BY, lock.session, lock.owner, lock.inode)
        self._add(key, more)
        left = self._add(keys.paired(keys.HELD_COUNT, lock.inode, lock.kind), more)
        if not left and lock.kind is LockKind.RANGE and self.is_confined(lock.inode):
            self._kv.delete(keys.numbered(keys.CONFINED, lock.inode))
        self._totals.locks_held += more
        self._count(lock.session, more)

    def _count(self, session: int, more: int) -> None:
        self._add(keys.numbered(keys.LOCK_COUNT, session), more)

    def _add(self, key: bytes, more: int) -> int:
        count = self._number(key) + more
        assert count >= 0, key
        if count:
            self._kv.put(key, pack(count))
        else:
            self._kv.delete(key)
        return count

    def _number(self, key: bytes) -> int:
        packed = self._kv.get(key)
        return 0 if packed is None else int(unpack(packed))

    def _waits(self, prefix: bytes) -> Iterator[LockRecord]:
        for key, packed in self._kv.scan(prefix):
            lock = self.wait_of(unpack(packed), keys.last_number(key))
            assert lock is not None, key
            yield lock

    # --- for the state check

    def all_held(self) -> Iterator[LockRecord]:
        """Every held lock."""
        for key, packed in self._kv.scan(keys.HELD):
            yield _held(key, packed)

    def all_waiting(self) -> Iterator[LockRecord]:
        """Every waiting lock."""
        for key, packed in self._kv.scan(keys.WAITING):
            yield _waiting(key, packed)

    def all_lost(self) -> Iterator[int]:
        """Every inode on which an exclusive lock expired."""
        for key, _ in self._kv.scan(keys.LOST):
            yield keys.last_number(key)

    def all_confined(self) -> Iterator[int]:
        """Every inode whose range locks are confined."""
        for key, _ in self._kv.scan(keys.CONFINED):
            yield keys.last_number(key)

    def indices(self) -> Iterator[tuple[bytes, int]]:
        """Every index row and count that is derived from the locks."""
        for prefix in (keys.WAITS_OF, keys.LOCKED_BY, keys.LOCK_COUNT, keys.HELD_COUNT):
            for key, packed in self._kv.scan(prefix):
                yield key, int(unpack(packed))


def _record(kind: str, lock: LockRecord) -> None:
    if recorder.is_on:
        recorder.record(
            lock.inode,
            kind,
            session=lock.session,
            type=lock.kind.name,
            start=lock.start,
            exclusive=lock.exclusive,
            token=lock.token,
        )


def _held_key(lock: LockRecord) -> bytes:
    size = (lock.end - lock.start).bit_length()
    return keys.lock_key(
        lock.inode, lock.kind, lock.exclusive, size, lock.start, lock.session, lock.owner
    )


def _held(key: bytes, packed: bytes) -> LockRecord:
    inode, kind, mode, _, start, session, owner = keys.lock_of(key)
    end, pid, token, ticket, after_loss = unpack(packed)
    return LockRecord(
        inode,
        _KINDS[kind],
        mode == 1,
        start,
        end,
        session,
        owner,
        pid,
        token,
        ticket,
        after_loss,
    )


def _waiting(key: bytes, packed: bytes) -> LockRecord:
    kind, exclusive, start, end, session, owner, pid, *confines = unpack(packed)
    return LockRecord(
        keys.first_number(key),
        _KINDS[kind],
        exclusive,
        start,
        end,
        session,
        owner,
        pid,
        ticket=keys.last_number(key),
        confines=any(confines),
    )
