"""The machines that may use the cluster, and the certificate authority that identifies them."""

from collections.abc import Iterator

from ....fs.codec import decode, pack, unpack
from ....fs.messages.access import Access
from .. import keys
from ..kv import KeyValue


class Accesses:
    """All access records, by number."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    def authority(self) -> tuple[bytes, bytes] | None:
        """The authority's certificate and key, in PEM; None: the cluster is unsecured."""
        packed = self._kv.get(keys.AUTHORITY)
        if packed is None:
            return None
        certificate, key = unpack(packed)
        return certificate, key

    def put_authority(self, certificate: bytes, key: bytes) -> None:
        self._kv.put(keys.AUTHORITY, pack((certificate, key)))

    def get(self, number: int) -> Access | None:
        """The access record of the machine with this number, or None."""
        if not 0 < number <= keys.NUMBER_MAX:
            return None
        packed = self._kv.get(keys.numbered(keys.ACCESS, number))
        return None if packed is None else decode(Access, packed)

    def named(self, name: str) -> Access | None:
        """The access record of the machine with this name, or None."""
        return next((access for access in self.all() if access.name == name), None)

    def put(self, access: Access) -> None:
        self._kv.put(keys.numbered(keys.ACCESS, access.number), pack(access))

    def remove(self, access: Access) -> None:
        self._kv.delete(keys.numbered(keys.ACCESS, access.number))

    def all(self) -> Iterator[Access]:
        """Every access record, by number."""
        for _, packed in self._kv.scan(keys.ACCESS):
            yield decode(Access, packed)
