"""Faults of the disks of clients, and why each is survivable."""

from typing import TYPE_CHECKING

from .nemesis_base import Faults

if TYPE_CHECKING:
    from .options import Options

CACHE_DISK_FAULTS: tuple[str, ...] = ()


def cache_disk_faults(options: "Options") -> tuple[str, ...]:
    """Those of the faults that a run with these options can have."""
    return CACHE_DISK_FAULTS


class CacheDiskFaults(Faults):
    """A part of the nemesis."""
