"""The volumes that are not simply active, and the moves that this cluster coordinates."""

from collections.abc import Iterator
from functools import cached_property

from ....fs.codec import convert, pack, unpack_stored
from ....fs.messages.base import Message
from ....fs.messages.referrals import MOVE_ID_BYTES, Coordinator, Location, Move, Phase
from ....fs.messages.volumes import VolumeState
from .. import keys
from ..kv import KeyValue


class StateRecord(Message):
    """``coordinator``: set while the state must be reported. ``name``: the final name of a target.
    ``location``: that of a referral."""

    root: int
    state: VolumeState
    since_ns: int
    coordinator: Coordinator | None = None
    name: str = ""
    location: Location | None = None


class VolumeStates:
    """A volume without a record is active."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def any(self) -> bool:
        """Whether requests need a check."""
        return next(self.all(), None) is not None or self.are_unconfirmed

    @cached_property
    def are_unconfirmed(self) -> bool:
        """From a recovery until the chunkservers have reported the moves that it has lost."""
        return self._kv.get(keys.UNCONFIRMED) is not None

    def put_unconfirmed(self, *, are_unconfirmed: bool) -> None:
        if are_unconfirmed:
            self._kv.put(keys.UNCONFIRMED, b"")
        elif self.are_unconfirmed:
            self._kv.delete(keys.UNCONFIRMED)
        self.are_unconfirmed = are_unconfirmed
        vars(self).pop("any", None)

    def get(self, root: int) -> StateRecord | None:
        is_possible = self.any and 0 < root <= keys.NUMBER_MAX
        packed = self._kv.get(keys.numbered(keys.VOLUME_STATE, root)) if is_possible else None
        return None if packed is None else convert(StateRecord, unpack_stored(packed))

    def of(self, root: int) -> VolumeState:
        record = self.get(root)
        return VolumeState.ACTIVE if record is None else record.state

    def all(self) -> Iterator[StateRecord]:
        return (
            convert(StateRecord, unpack_stored(stored))
            for _, stored in self._kv.scan(keys.VOLUME_STATE)
        )

    def put(self, record: StateRecord) -> None:
        self._kv.put(keys.numbered(keys.VOLUME_STATE, record.root), pack(record))
        self.any = True

    def delete(self, root: int) -> None:
        if self.get(root) is not None:
            self._kv.delete(keys.numbered(keys.VOLUME_STATE, root))
            del self.any


class MoveRecords:
    """The moves by their ids."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def get(self, move: bytes) -> Move | None:
        packed = self._kv.get(keys.MOVE + move) if len(move) == MOVE_ID_BYTES else None
        return None if packed is None else convert(Move, unpack_stored(packed))

    def all(self) -> list[Move]:
        """The oldest first."""
        found = (convert(Move, unpack_stored(packed)) for _, packed in self._kv.scan(keys.MOVE))
        return sorted(found, key=lambda move: move.number)

    def open(self) -> list[Move]:
        return [move for move in self.all() if move.progress.phase is Phase.OPEN]

    def put(self, move: Move) -> None:
        self._kv.put(keys.MOVE + move.id, pack(move))

    def delete(self, move: Move) -> None:
        self._kv.delete(keys.MOVE + move.id)
