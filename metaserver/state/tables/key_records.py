"""The recorded keys of identities, and the progress of the authority's replacement."""

from collections.abc import Iterator

from ....fs.codec import decode, pack
from ....fs.messages.authority import OWNER_ROLE, KeyRecord, Phase, Succession
from ....fs.messages.base import Message
from ....fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from .. import keys
from ..kv import KeyValue

ROLES = (METASERVER, CHUNKSERVER, OWNER_ROLE, CLIENT)


class Rotation(Message):
    """The state of the authority's replacement.

    ``next_key``: from TRUSTING on, the key of the new authority, which is the last of
    ``successions``. ``pins``: see ``Trust``. ``exposed_to``: removed machines that know the key of
    the current authority.
    """

    phase: Phase = Phase.STEADY
    generation: int = 0
    is_forced: bool = False
    next_key: bytes = b""
    successions: tuple[Succession, ...] = ()
    pins: tuple[bytes, ...] = ()
    exposed_to: tuple[str, ...] = ()


class KeyRecords:
    """All key records, by role and number."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def rotation(self) -> Rotation:
        packed = self._kv.get(keys.ROTATION)
        return Rotation() if packed is None else decode(Rotation, packed)

    def put_rotation(self, rotation: Rotation) -> None:
        self._kv.put(keys.ROTATION, pack(rotation))

    def get(self, role: str, number: int) -> KeyRecord | None:
        packed = self._kv.get(_key(role, number)) if role in ROLES else None
        return None if packed is None else decode(KeyRecord, packed)

    def put(self, record: KeyRecord) -> None:
        self._kv.put(_key(record.role, record.number), pack(record))

    def remove(self, role: str, number: int) -> None:
        """Delete a record, if it exists."""
        if 0 <= number <= keys.NUMBER_MAX and self.get(role, number) is not None:
            self._kv.delete(_key(role, number))

    def of(self, *roles: str) -> Iterator[KeyRecord]:
        """The records of some roles."""
        for role in roles:
            for _, packed in self._kv.scan(keys.numbered(keys.KEY_RECORD, ROLES.index(role))):
                yield decode(KeyRecord, packed)


def _key(role: str, number: int) -> bytes:
    return keys.paired(keys.KEY_RECORD, ROLES.index(role), number)
