"""The machines that may use the cluster, their keys, and the certificate authority."""

from collections.abc import Iterator

from ....fs.codec import decode, pack, unpack_stored
from ....fs.messages.access import Access
from ....fs.messages.authority import OWNER_ROLE, KeyRecord, Phase, Succession
from ....fs.messages.base import Message
from ....fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from ....fs.replicated_limits import REVOCATIONS_MAX
from .. import keys
from ..kv import KeyValue


class Accesses:
    """All access records, by number."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def authority(self) -> tuple[bytes, bytes] | None:
        """The authority's certificate and key, in PEM; None until a leader has imported them."""
        packed = self._kv.get(keys.AUTHORITY)
        if packed is None:
            return None
        certificate, key = unpack_stored(packed)
        return certificate, key

    def put_authority(self, certificate: bytes, key: bytes) -> None:
        self._kv.put(keys.AUTHORITY, pack((certificate, key)))

    def get(self, number: int) -> Access | None:
        """The access record of the machine with this number, or None."""
        if not 0 < number <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.ACCESS, number))
        return None if packed is None else decode(Access, packed)

    def volume_limit(self, access: Access) -> int:
        """The only volume that a machine may use; 0: any, or its paths are checked instead."""
        return 0 if access.directory else access.volume

    def named(self, name: str) -> Access | None:
        """The access record of the machine with this name, or None."""
        return next((access for access in self.all() if access.name == name), None)

    def put(self, access: Access) -> None:
        self._kv.put(keys.numbered(keys.ACCESS, access.number), pack(access))

    def remove(self, access: Access) -> None:
        self._kv.delete(keys.numbered(keys.ACCESS, access.number))

    def revoked(self) -> tuple[int, ...]:
        """The numbers of the latest revoked accesses, the oldest first."""
        packed = self._kv.get(keys.REVOKED)
        return () if packed is None else tuple(unpack_stored(packed))

    def revoke(self, access: Access) -> None:
        """Remove an access, and remember its number."""
        self.remove(access)
        others = (number for number in self.revoked() if number != access.number)
        self._kv.put(keys.REVOKED, pack((*others, access.number)[-REVOCATIONS_MAX:]))

    def all(self) -> Iterator[Access]:
        """Every access record, by number."""
        for _, packed in self._kv.scan(keys.ACCESS):
            yield decode(Access, packed)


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
