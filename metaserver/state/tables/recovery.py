"""The records of backup and recovery: the last of each, named terms, and the pins of backups.

A term gets a name when a client with a persistent cache is served in it. A copy of a cluster that
is started later repeats terms, indexes, inode numbers and versions. Its terms get other random
names, so a cache can tell the two histories apart.

A metadata backup keeps its chunks unchanged with a pin. Handles only increase, so a pin *covers*
all chunks below one handle, and creating it visits none. A covered chunk is copied before it is
written. When the last file or snapshot releases it, the newest pin *retains* it: its record stays,
so that it is replicated like any chunk. When a pin ends, each retained chunk passes to the next
older pin, or is deleted.
"""

from collections.abc import Collection
from functools import cached_property
from itertools import islice

from msgspec.structs import replace

from ....fs.codec import decode, pack, unpack_stored
from ....fs.ids import version_of
from ....fs.messages.base import Message
from ....fs.messages.locations import ServerAddress
from ....fs.messages.meta import Position
from ....fs.replicated_limits import MOVED_MAX
from .. import keys
from ..kv import KeyValue
from ..records import Totals


class RecoveryRecord(Message):
    """A recovery has founded the group in ``term``, at the wall-clock time ``wall_ns``.

    Chunks with handles below ``first_handle`` predate it. While ``is_held``, their replicas are
    retained even if no file references them. ``fenced``: the members of earlier groups.
    ``last_version``: the highest chunk version that was granted before the history that this
    recovery has lost.
    """

    term: int
    wall_ns: int
    first_handle: int
    is_held: bool
    fenced: list[ServerAddress]
    last_version: int = 0


class _Moved(Message):
    moves: tuple[tuple[int, int], ...] = ()
    repeated: tuple[int, ...] = ()


class Recoveries:
    """The records of the last recovery and the last backup."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def last(self) -> RecoveryRecord | None:
        """The last recovery; None: the cluster was never recovered."""
        packed = self._kv.get(keys.RECOVERY)
        return None if packed is None else decode(RecoveryRecord, packed)

    def put(self, record: RecoveryRecord) -> None:
        self._kv.put(keys.RECOVERY, pack(record))
        self.last = record
        for key, _ in [] if record.is_held else list(self._kv.scan(keys.REWRITTEN)):
            self._kv.delete(key)

    @property
    def is_dormant(self) -> bool:
        """Whether this group may be only a test of a backup, and so must not fence the former one.
        That ends when a chunkserver reports to it, or the recovery is accepted."""
        return self.last is not None and self._kv.get(keys.DORMANT) is not None

    def put_dormant(self, *, is_dormant: bool) -> None:
        if is_dormant:
            self._kv.put(keys.DORMANT, b"")
        elif self.is_dormant:
            self._kv.delete(keys.DORMANT)

    @property
    def lost_versions(self) -> range:
        """The chunk versions of the lost history, until the recovery is accepted."""
        last = self.last
        if last is None or not last.is_held:
            return range(0)
        return range(last.last_version + 1, version_of(last.term, 0))

    def superseded(self, handle: int, version: int) -> None:
        """Record that a grant replaces this version of a chunk."""
        if version in self.lost_versions and version > self.unwritten_until(handle):
            self._kv.put(keys.numbered(keys.REWRITTEN, handle), b"")

    def note_unwritten(self, handle: int, version: int) -> None:
        """Record that the ``lost_versions`` of a chunk, up to this one, only served to copy it."""
        if version in self.lost_versions:
            self._kv.put(keys.numbered(keys.REWRITTEN, handle), pack(version))

    def unwritten_until(self, handle: int) -> int:
        """The version of ``note_unwritten``; 0: there is none, or the chunk ``was_rewritten``."""
        packed = self._kv.get(keys.numbered(keys.REWRITTEN, handle))
        return int(unpack_stored(packed)) if packed else 0

    def was_rewritten(self, handle: int) -> bool:
        """Whether a chunk may have been written at one of the ``lost_versions`` before its
        current one."""
        return self._kv.get(keys.numbered(keys.REWRITTEN, handle)) == b""

    def holds(self, handle: int) -> bool:
        """Whether the replicas of this chunk are retained even if no file references it."""
        last = self.last
        return last is not None and last.is_held and handle < last.first_handle

    def last_backup_ns(self) -> int:
        """The wall-clock time of the last backup; 0: there was none."""
        packed = self._kv.get(keys.LAST_BACKUP)
        return 0 if packed is None else int(unpack_stored(packed))

    def put_last_backup(self, wall_ns: int) -> None:
        self._kv.put(keys.LAST_BACKUP, pack(wall_ns))

    @property
    def has_unsaved_move(self) -> bool:
        """Whether a volume has moved since the last backup began."""
        return self._kv.get(keys.UNSAVED_MOVE) is not None

    def note_move(self, index: int, subject: int = 0) -> None:
        """Record that the entry ``index`` has changed the cluster that serves a volume.
        ``subject``: as in ``NoteMoves``; 0: only the path has changed."""
        self._kv.put(keys.UNSAVED_MOVE, pack(index))
        if subject:
            self.put_move(subject, index, is_repeated=False)

    @cached_property
    def moves(self) -> dict[int, int]:
        """The pairs of ``NoteMoves``."""
        return dict(self._moved().moves)

    def repeated_moves(self) -> tuple[int, ...]:
        """The subjects of ``moves`` that are known only from the chunkservers."""
        return self._moved().repeated

    def put_move(self, subject: int, index: int, *, is_repeated: bool) -> None:
        by_index = sorted((self.moves | {subject: index}).items(), key=lambda move: move[1])
        self.moves = dict(by_index[-MOVED_MAX:])
        repeated = [one for one in self.repeated_moves() if one != subject and one in self.moves]
        record = _Moved(tuple(self.moves.items()), (*repeated, *[subject] * is_repeated))
        self._kv.put(keys.MOVED, pack(record))

    def _moved(self) -> _Moved:
        packed = self._kv.get(keys.MOVED)
        return _Moved() if packed is None else decode(_Moved, packed)

    def note_saved(self, index: int) -> None:
        """Record that a backup contains the entries before ``index``."""
        packed = self._kv.get(keys.UNSAVED_MOVE)
        if packed is not None and unpack_stored(packed) < index:
            self._kv.delete(keys.UNSAVED_MOVE)


class NamedTerms:
    """The name and the last index of each named term."""

    def __init__(self, kv: KeyValue, totals: Totals) -> None:
        self._kv = kv
        self._totals = totals

    def last_in(self, term: int) -> Position | None:
        """The last position in a term; None if it has no name."""
        is_valid = 0 < term <= keys.NUMBER_MAX
        packed = self._kv.get(keys.numbered(keys.TERM, term)) if is_valid else None
        if packed is None:
            return None
        name, last_index = unpack_stored(packed)
        return Position(term, name, last_index or self._totals.applied_index)

    def name(self, name: bytes) -> None:
        """Name the current term, unless it has a name."""
        term = self._totals.applied_term
        if self.last_in(term) is None:
            self._kv.put(keys.numbered(keys.TERM, term), pack((name, 0)))

    def end(self) -> None:
        """Record that the last applied entry has ended its term."""
        if last := self.last_in(self._totals.applied_term):
            self._kv.put(keys.numbered(keys.TERM, last.term), pack((last.name, last.index)))

    def continues(self, known: Position, recovery_term: int) -> bool:
        """See ``HistoryChecked``. A recovery may lose a position, but reuses none of its
        numbers."""
        last = self.last_in(known.term)
        if last is not None and last.name != known.name:
            return False
        is_contained = last is not None and known.index <= last.index
        return is_contained or not known.term or known.term < recovery_term


NOT_PINNED = 1
EXPIRED = 2
FOR_SPACE = 3
"""The reasons why the newest backup has no pin."""


class Pin(Message):
    """The pin of the backup ``run``, created by the entry ``index`` at a cluster time."""

    index: int
    run: int
    created_ns: int
    handle_end: int
    held_bytes: int = 0
    has_ended: bool = False


class _Record(Message):
    pins: tuple[Pin, ...] = ()
    floor: int = 0
    warning: int = 0


class BackupPins:
    """The pin of the newest complete backup, and the pins of later attempts."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def _record(self) -> _Record:
        packed = self._kv.get(keys.BACKUP_PINS)
        return _Record() if packed is None else decode(_Record, packed)

    def _update(self, **fields: object) -> None:
        if (record := replace(self._record, **fields)) != self._record:
            self._record = record
            self._kv.put(keys.BACKUP_PINS, pack(record))

    @property
    def live(self) -> list[Pin]:
        """The pins that have not ended, the oldest first."""
        return [pin for pin in self._record.pins if not pin.has_ended]

    @property
    def floor(self) -> int:
        """The write floor of the newest pin."""
        return self._record.floor

    @property
    def warning(self) -> int:
        """Why the newest backup has no pin; 0: it has one, or nobody expects one."""
        return self._record.warning

    @property
    def held_bytes(self) -> int:
        """The data that only pins retain."""
        return sum(pin.held_bytes for pin in self._record.pins)

    @property
    def has_ended(self) -> bool:
        """Whether ``sweep`` has work to do."""
        return any(pin.has_ended for pin in self._record.pins)

    def covers(self, handle: int) -> bool:
        """Whether a backup may contain this chunk of a file or snapshot."""
        return any(handle < pin.handle_end for pin in self.live)

    def retains(self, handle: int) -> bool:
        """Whether only a pin has this chunk."""
        return any(self._kv.get(_key(pin, handle)) is not None for pin in self._record.pins)

    def add(self, pin: Pin, floor: int) -> None:
        """Add the newest pin."""
        self._update(pins=(*self._record.pins, pin), floor=max(floor, self.floor))

    def end(self, ended: Collection[Pin], warning: int) -> None:
        """End some pins, and set the warning."""
        pins = (replace(pin, has_ended=True) if pin in ended else pin for pin in self._record.pins)
        self._update(pins=tuple(pins), warning=warning)

    def retain(self, handle: int, length: int, before: int = keys.NUMBER_MAX) -> bool:
        """Give a chunk to the newest covering pin below the index ``before``, if there is one."""
        for pin in reversed(self.live):
            if pin.index < before and handle < pin.handle_end:
                self._kv.put(_key(pin, handle), pack(length))
                self._charge(pin, length)
                return True
        return False

    def sweep(self, most: int) -> list[int]:
        """Process up to ``most`` chunks of an ended pin, and return those that no pin needs."""
        pin = next((pin for pin in self._record.pins if pin.has_ended), None)
        if pin is None or most <= 0:
            return []
        rows = islice(self._kv.scan(keys.numbered(keys.BACKUP_CHUNK, pin.index)), most)
        lengths = {keys.last_number(key): unpack_stored(packed) for key, packed in rows}
        for handle in lengths:
            self._kv.delete(_key(pin, handle))
        if len(lengths) < most:
            self._update(pins=tuple(other for other in self._record.pins if other != pin))
        else:
            self._charge(pin, -sum(lengths.values()))
        return [
            handle for handle, size in lengths.items() if not self.retain(handle, size, pin.index)
        ]

    def _charge(self, pin: Pin, length: int) -> None:
        charged = replace(pin, held_bytes=pin.held_bytes + length)
        self._update(pins=tuple(charged if other == pin else other for other in self._record.pins))


def _key(pin: Pin, handle: int) -> bytes:
    return keys.paired(keys.BACKUP_CHUNK, pin.index, handle)
