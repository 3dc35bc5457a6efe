"""Finds volumes and snapshots in the cluster, and reads the state of a volume.

The state of one of the driver's volumes is stored as its file quota. That setting is created
atomically with the volume, and no pod can change it.
"""

from enum import IntEnum

from grpc import StatusCode

from ...admin.results import Snapshot, Volume
from ...api.admin.blocking import Admin
from .errors import CallError
from .names import CsiSnapshotId, Names, VolumeName


class VolumeState(IntEnum):
    """The values are file quotas that no volume reaches. Any other quota means READY."""

    READY = 0
    FILLING = 999_999_999_999_001
    """A snapshot is being copied into the volume. No caller knows its id."""
    DELETED = 999_999_999_999_002
    """The volume was deleted, and exists only because it has snapshots."""


_ELSEWHERE = ("referral", "retained")
"""The values of ``Volume.state`` for which this cluster serves no files."""


def check_served(volume: Volume) -> None:
    """FAILED_PRECONDITION for a volume whose files are in another cluster."""
    if volume.state not in _ELSEWHERE:
        return
    what = (
        f"a referral to volume {volume.member_volume} of the member cluster"
        f" {volume.member_cluster}: use a driver for that cluster, or move the volume here with"
        " `tidefs volume migrate`"
        if volume.state == "referral"
        else "the retained copy of a moved volume: use a driver for the cluster that has it now,"
        " or remove the copy with `tidefs volume remove`"
    )
    raise CallError(StatusCode.FAILED_PRECONDITION, f"the volume {volume.name} is {what}")


class Catalog:
    """The volumes and snapshots of a cluster, as one driver sees them."""

    def __init__(self, admin: Admin, names: Names) -> None:
        self.admin = admin
        self.names = names

    def state(self, volume: Volume) -> VolumeState:
        """The state of a volume. A volume of another origin is always READY."""
        is_marked = volume.inodes_max in set(VolumeState) and self.names.parts(volume.name)
        return VolumeState(volume.inodes_max) if is_marked else VolumeState.READY

    def find(self, name: str) -> Volume | None:
        """The volume with this name, in any state."""
        return next((volume for volume in self.volumes() if volume.name == name), None)

    def find_or_refuse(self, name: str) -> Volume | None:
        """Like ``find``, but a volume of another cluster does not count as missing."""
        for volume in self.admin.list_volumes():
            if volume.name == name and not volume.removed:
                check_served(volume)
                return volume
        return None

    def ready(self, name: str) -> Volume:
        """The volume with this id. NOT_FOUND unless it can be used."""
        volume = self.find_or_refuse(name)
        if volume is None or self.state(volume) is not VolumeState.READY:
            raise CallError(StatusCode.NOT_FOUND, f"there is no volume {name!r}")
        return volume

    def volumes(self) -> list[Volume]:
        """The volumes whose files this cluster serves."""
        found = self.admin.list_volumes()
        return [volume for volume in found if not (volume.removed or volume.state in _ELSEWHERE)]

    def with_stem(self, stem: str) -> dict[VolumeName, Volume]:
        """The driver's volumes for one requested name, including those that are being removed."""
        found = ((self.names.parts(volume.name), volume) for volume in self.admin.list_volumes())
        in_order = sorted(found, key=lambda pair: not pair[1].removed)  # a name can occur twice
        return {parts: volume for parts, volume in in_order if parts and parts.stem == stem}

    def snapshots_of(self, volume: str) -> dict[CsiSnapshotId, Snapshot]:
        """The snapshots of the root directory of a volume; none if the volume does not exist."""
        if self.find(volume) is None:
            return {}
        found = self.admin.list_snapshots("/", volume=volume)
        return {CsiSnapshotId(volume, snapshot.name): snapshot for snapshot in found}

    def snapshot(self, snapshot: CsiSnapshotId) -> Snapshot | None:
        """The snapshot with this id."""
        return self.snapshots_of(snapshot.volume).get(snapshot)

    def snapshots(self) -> dict[CsiSnapshotId, Snapshot]:
        """The snapshots that the driver has created, and all other snapshots of its volumes."""
        found = self.admin.list_snapshots()
        roots = {volume.inode: volume.name for volume in self.volumes()}
        ids = {
            CsiSnapshotId(roots[snapshot.inode], snapshot.name): snapshot
            for snapshot in found
            if snapshot.inode in roots
        }
        return {key: snapshot for key, snapshot in ids.items() if any(map(self.names.is_own, key))}
