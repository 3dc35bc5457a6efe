"""The pins by which metadata backups keep their chunks unchanged.

Handles only increase, so a pin *covers* all chunks below one handle, and creating it visits none. A
covered chunk is copied before it is written. When the last file or snapshot releases it, the newest
pin *holds* it: its record stays, so that it is replicated like any chunk. When a pin ends, each
held chunk passes to the next older pin, or is deleted.
"""

from collections.abc import Collection
from functools import cached_property
from itertools import islice

from msgspec.structs import replace

from ....fs.codec import decode, pack, unpack
from ....fs.messages.base import Message
from .. import keys
from ..kv import KeyValue

NOT_PINNED, EXPIRED, FOR_SPACE = 1, 2, 3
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
        """The data that only pins hold."""
        return sum(pin.held_bytes for pin in self._record.pins)

    @property
    def has_ended(self) -> bool:
        """Whether ``sweep`` has work to do."""
        return any(pin.has_ended for pin in self._record.pins)

    def covers(self, handle: int) -> bool:
        """Whether a backup may contain this chunk of a file or snapshot."""
        return any(handle < pin.handle_end for pin in self.live)

    def holds(self, handle: int) -> bool:
        """Whether only a pin has this chunk."""
        return any(self._kv.get(_key(pin, handle)) is not None for pin in self._record.pins)

    def add(self, pin: Pin, floor: int) -> None:
        """Add the newest pin."""
        self._update(pins=(*self._record.pins, pin), floor=max(floor, self.floor))

    def end(self, ended: Collection[Pin], warning: int) -> None:
        """End some pins, and set the warning."""
        pins = (replace(pin, has_ended=True) if pin in ended else pin for pin in self._record.pins)
        self._update(pins=tuple(pins), warning=warning)

    def hold(self, handle: int, length: int, before: int = keys.NUMBER_MAX) -> bool:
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
        lengths = {keys.last_number(key): unpack(packed) for key, packed in rows}
        for handle in lengths:
            self._kv.delete(_key(pin, handle))
        if len(lengths) < most:
            self._update(pins=tuple(one for one in self._record.pins if one != pin))
        else:
            self._charge(pin, -sum(lengths.values()))
        return [
            handle for handle, size in lengths.items() if not self.hold(handle, size, pin.index)
        ]

    def _charge(self, pin: Pin, length: int) -> None:
        charged = replace(pin, held_bytes=pin.held_bytes + length)
        self._update(pins=tuple(charged if one == pin else one for one in self._record.pins))


def _key(pin: Pin, handle: int) -> bytes:
    return keys.paired(keys.BACKUP_CHUNK, pin.index, handle)
