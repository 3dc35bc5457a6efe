"""Volumes: subtrees with their own quota, replica count and consistency mode.

A volume is the unit of administration, as in AFS. The inode number of its root identifies it, and
an inode never changes its volume. The root volume exists from the start, and has a record only once
it has a setting. Its usage is the total minus the usage of the other volumes, so that a change in
it writes no second record.

Neither names nor chunks cross volumes. So usage is counted at few points, all in ``inodes.py``:
when an inode is created, when its stored bytes change, and when it is deleted. A mount point is an
ordinary entry that refers to the root of a volume, so path lookup ignores volumes. Each operation
checks in its decide phase that the quota covers all that it needs: no entry takes a volume beyond
its quota.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.codec import pack, unpack_stored
from ....fs.errors import Code, TideError
from ....fs.ids import ROOT
from ....fs.messages.volumes import ROOT_VOLUME, Volume, VolumeState
from ....fs.process.quantities import format_size
from .. import keys
from ..kv import KeyValue
from ..records import Totals, VolumeRecord
from .roles import RoleRecord


def described(
    volume: VolumeRecord,
    parent: int,
    trash_s: int | None = None,
    state: VolumeState = VolumeState.ACTIVE,
    copies: RoleRecord = RoleRecord(0),  # noqa: B008 - immutable
) -> Volume:
    """A volume as clients see it, mounted in the directory ``parent`` (0: not mounted)."""
    return Volume(
        volume.root,
        volume.name,
        parent,
        volume.entry,
        volume.mode,
        volume.copies,
        volume.bytes_max,
        volume.inodes_max,
        volume.stored_bytes,
        volume.inodes,
        volume.removed,
        trash_s,
        state,
        copies.role,
        copies.partner,
        copies.rival,
    )


class Volumes:
    """All volumes, by the number of their root."""

    def __init__(self, kv: KeyValue, totals: Totals) -> None:
        self._kv = kv
        self._totals = totals

    def get(self, number: int) -> VolumeRecord:
        """The volume with this number, which must exist, and its current usage."""
        packed = self._kv.get(keys.numbered(keys.VOLUME, number))
        if number != ROOT:
            assert packed is not None, f"volume {number} has no record"
            return VolumeRecord(*unpack_stored(packed))
        found = (
            VolumeRecord(ROOT, ROOT_VOLUME)
            if packed is None
            else VolumeRecord(*unpack_stored(packed))
        )
        found.inodes = self._totals.inodes - self._totals.mounted_inodes
        found.stored_bytes = self._totals.stored_bytes - self._totals.mounted_bytes
        return found

    def exists(self, number: int) -> bool:
        """Whether a volume exists, including one that is being removed."""
        return number == ROOT or self._is_known(number)

    def require(self, number: int, *, removed: bool = False) -> VolumeRecord:
        """The volume; raises NO_ENTRY when there is none. A removed one counts only if ``removed``
        is set."""
        if not self.exists(number):
            raise TideError(Code.NO_ENTRY, f"volume {number}")
        volume = self.get(number)
        if volume.removed and not removed:
            raise TideError(Code.NO_ENTRY, f"volume {volume.name} is being removed")
        return volume

    def without_trash(self, volume: VolumeRecord) -> VolumeRecord:
        """Return a volume with the usage that counts for its quota. The leader purges trash that
        does not fit into the rest of the quota."""
        packed = self._kv.get(keys.numbered(keys.TRASH, volume.root))
        _, inodes, size = (None, 0, 0) if packed is None else unpack_stored(packed)
        return replace(
            volume, inodes=volume.inodes - inodes, stored_bytes=volume.stored_bytes - size
        )

    def put(self, volume: VolumeRecord) -> None:
        """Write a volume."""
        self._kv.put(keys.numbered(keys.VOLUME, volume.root), pack(volume))

    def all(self) -> Iterator[VolumeRecord]:
        """Every volume, the root volume first."""
        yield self.get(ROOT)
        for key, _ in self._kv.scan(keys.VOLUME, keys.numbered(keys.VOLUME, ROOT)):
            yield self.get(keys.last_number(key))

    def count(self, number: int, *, inodes: int = 0, stored_bytes: int = 0) -> None:
        """Change the usage of a volume by these amounts. The record of a removed volume is deleted
        with its last inode."""
        if number == ROOT or not (inodes or stored_bytes):
            return
        self._totals.mounted_inodes += inodes
        self._totals.mounted_bytes += stored_bytes
        volume = self.get(number)
        volume.inodes += inodes
        volume.stored_bytes += stored_bytes
        if volume.removed and not volume.inodes:
            self._kv.delete(keys.numbered(keys.VOLUME, number))
        else:
            self.put(volume)

    def check_space(self, number: int, *, inodes: int = 0, stored_bytes: int = 0) -> None:
        """Raise OVER_QUOTA if a volume may not use these additional amounts, NO_ENTRY for new
        inodes in a removed volume. A change that adds nothing is never refused, even above the
        quota."""
        if (inodes <= 0 and stored_bytes <= 0) or not self._is_known(number):
            return
        volume = self.without_trash(self.get(number))
        if inodes > 0 and volume.removed:
            raise TideError(Code.NO_ENTRY, f"volume {volume.name} is being removed")
        if stored_bytes > 0 and 0 < volume.bytes_max < volume.stored_bytes + stored_bytes:
            raise TideError(
                Code.OVER_QUOTA,
                f"{format_size(stored_bytes)} more for volume {volume.name}, which has"
                f" {format_size(volume.stored_bytes)} of {format_size(volume.bytes_max)}",
            )
        if inodes > 0 and 0 < volume.inodes_max < volume.inodes + inodes:
            raise TideError(
                Code.OVER_QUOTA,
                f"one more file for volume {volume.name}, which has {volume.inodes} of"
                f" {volume.inodes_max}",
            )

    def _is_known(self, number: int) -> bool:
        """Whether a volume has a record."""
        return number >= 0 and self._kv.get(keys.numbered(keys.VOLUME, number)) is not None
