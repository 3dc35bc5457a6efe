"""Faults of the disks of chunkservers, and why each is survivable."""

from typing import TYPE_CHECKING

from .nemesis_base import Faults

if TYPE_CHECKING:
    from .options import Options

CHUNK_DISK_FAULTS: tuple[str, ...] = ()


def chunk_disk_faults(options: "Options") -> tuple[str, ...]:
    """Those of the faults that a run with these options can have."""
    return CHUNK_DISK_FAULTS


class ChunkDiskFaults(Faults):
    """A part of the nemesis."""
