"""Faults of the disks of metaservers, and why each is survivable."""

from typing import TYPE_CHECKING

from .nemesis_base import Faults

if TYPE_CHECKING:
    from .options import Options

META_DISK_FAULTS: tuple[str, ...] = ()


def meta_disk_faults(options: "Options") -> tuple[str, ...]:
    """Those of the faults that a run with these options can have."""
    return META_DISK_FAULTS


class MetaDiskFaults(Faults):
    """A part of the nemesis."""
