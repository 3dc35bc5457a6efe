"""The space of several disks, and the choice of a disk for a new replica."""

from collections.abc import Callable, Sequence
from contextlib import suppress

from ...fs.errors import TideError
from ...fs.limits import CHUNK_BYTES
from ...fs.ports.disk import DiskSpace
from .open_disk import OpenDisk


def shares(disks: Sequence[OpenDisk]) -> dict[OpenDisk, DiskSpace]:
    """Return the space of each disk. Directories on one file system share its space."""
    by_device: dict[int, list[OpenDisk]] = {}
    for disk in disks:
        by_device.setdefault(disk.device, []).append(disk)
    found: dict[OpenDisk, DiskSpace] = {}
    for group in by_device.values():
        own = {disk: disk.space() for disk in group}
        whole = claimed = _sum(list(own.values()))
        if len(group) > 1:
            with suppress(TideError):
                raw = group[0].disk.space()
                whole = DiskSpace(raw.total_bytes, max(raw.spare_bytes, 0))
        for disk, space in own.items():
            found[disk] = DiskSpace(*map(_share, space, claimed, whole))
    return found


def _share(own: int, claimed: int, whole: int) -> int:
    return own if claimed <= whole else own * whole // claimed


def _sum(spaces: Sequence[DiskSpace]) -> DiskSpace:
    return DiskSpace(sum(one.total_bytes for one in spaces), sum(one.free_bytes for one in spaces))


def combined(disks: Sequence[OpenDisk]) -> DiskSpace:
    """Return the total space of the disks, counting each file system once."""
    return _sum(list(shares(disks).values()))


def choose(disks: Sequence[OpenDisk], below: Callable[[int], int]) -> OpenDisk:
    """Choose a disk at random, weighted by free space. If no disk has space for a whole chunk,
    choose the disk with the most space."""
    if len(disks) == 1:
        return disks[0]
    free = {disk: space.free_bytes for disk, space in shares(disks).items()}
    large = {disk: count for disk, count in free.items() if count >= CHUNK_BYTES}
    ticket = below(sum(large.values())) if large else 0
    for disk, count in large.items():
        ticket -= count
        if ticket < 0:
            return disk
    return max(free, key=free.__getitem__)
