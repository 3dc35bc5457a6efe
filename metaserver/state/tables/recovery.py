"""The last recovery of the cluster, and the time of its last backup."""

from functools import cached_property

from ....fs.codec import decode, pack, unpack
from ....fs.ids import version_of
from ....fs.messages.base import Message
from ....fs.messages.locations import ServerAddress
from .. import keys
from ..kv import KeyValue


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
    def lost_versions(self) -> range:
        """The chunk versions of the lost history, until the recovery is accepted."""
        last = self.last
        if last is None or not last.is_held:
            return range(0)
        return range(last.last_version + 1, version_of(last.term, 0))

    def superseded(self, handle: int, version: int) -> None:
        """Record that a grant replaces this version of a chunk."""
        if version in self.lost_versions:
            self._kv.put(keys.numbered(keys.REWRITTEN, handle), b"")

    def was_rewritten(self, handle: int) -> bool:
        """Whether a chunk has had one of the ``lost_versions`` before its current one."""
        return self._kv.get(keys.numbered(keys.REWRITTEN, handle)) is not None

    def holds(self, handle: int) -> bool:
        """Whether the replicas of this chunk are retained even if no file references it."""
        last = self.last
        return last is not None and last.is_held and handle < last.first_handle

    def last_backup_ns(self) -> int:
        """The wall-clock time of the last backup; 0: there was none."""
        packed = self._kv.get(keys.LAST_BACKUP)
        return 0 if packed is None else int(unpack(packed))

    def put_last_backup(self, wall_ns: int) -> None:
        self._kv.put(keys.LAST_BACKUP, pack(wall_ns))
