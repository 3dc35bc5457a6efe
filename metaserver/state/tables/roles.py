"""The roles of the volumes that have a copy in another cluster."""

from collections.abc import Iterator
from functools import cached_property

from ....fs.codec import convert, pack, unpack_stored
from ....fs.ids import NO_SESSION
from ....fs.messages.base import Message
from ....fs.messages.volumes import OtherCluster, Role
from .. import keys
from ..kv import KeyValue


class RoleRecord(Message):
    """``keeper``: the only session that may change a standby. For the others, see ``Volume``."""

    root: int
    role: Role = Role.ACTIVE
    keeper: int = NO_SESSION
    partner: OtherCluster | None = None
    rival: OtherCluster | None = None


class VolumeRoles:
    """A volume without a record is active."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv

    @cached_property
    def restrict(self) -> bool:
        """Whether a volume is not active. If all are, no request needs a check."""
        return any(record.role is not Role.ACTIVE for record in self.all())

    def get(self, root: int) -> RoleRecord:
        is_valid = 0 < root <= keys.NUMBER_MAX
        packed = self._kv.get(keys.numbered(keys.VOLUME_ROLE, root)) if is_valid else None
        return RoleRecord(root) if packed is None else convert(RoleRecord, unpack_stored(packed))

    def of(self, root: int) -> Role:
        return self.get(root).role if self.restrict else Role.ACTIVE

    def all(self) -> Iterator[RoleRecord]:
        return (
            convert(RoleRecord, unpack_stored(stored))
            for _, stored in self._kv.scan(keys.VOLUME_ROLE)
        )

    def put(self, record: RoleRecord) -> None:
        if record == self.get(record.root):
            return
        key = keys.numbered(keys.VOLUME_ROLE, record.root)
        if record == RoleRecord(record.root):
            self._kv.delete(key)
        else:
            self._kv.put(key, pack(record))
        vars(self).pop("restrict", None)

    def clear(self, root: int) -> None:
        self.put(RoleRecord(root))
