"""The machines that may use the cluster, and the authority that says who they are."""

from collections.abc import Iterator

from ....fs.codec import decode, pack, unpack
from ....fs.messages.access import Access
from .. import keys
from ..kv import KeyValue


class Accesses:
    """All of them, by number."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def authority(self) -> tuple[bytes, bytes] | None:
        """Its certificate and its key, in PEM; None: everybody may use the cluster."""
        packed = self._kv.get(keys.AUTHORITY)
        if packed is None:
            return None
        certificate, key = unpack(packed)
        return certificate, key

    def put_authority(self, certificate: bytes, key: bytes) -> None:
        self._kv.put(keys.AUTHORITY, pack((certificate, key)))

    def get(self, number: int) -> Access | None:
        """That of the machine with this number, if it has any."""
        if not 0 < number <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.ACCESS, number))
        return None if packed is None else decode(Access, packed)

    def named(self, name: str) -> Access | None:
        """That of the machine with this name, if it has any."""
        return next((access for access in self.all() if access.name == name), None)

    def put(self, access: Access) -> None:
        self._kv.put(keys.numbered(keys.ACCESS, access.number), pack(access))

    def remove(self, access: Access) -> None:
        self._kv.delete(keys.numbered(keys.ACCESS, access.number))

    def all(self) -> Iterator[Access]:
        """Every one, by number."""
        for _, packed in self._kv.scan(keys.ACCESS):
            yield decode(Access, packed)
