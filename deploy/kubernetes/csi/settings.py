"""The settings of ``tidefs csi``. This module needs no optional package."""

from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

DRIVER_NAME = "csi.tidefs.io"


class Role(StrEnum):
    """What one process of the driver does."""

    ALL = "all"
    CONTROLLER = "controller"
    NODE = "node"
    MOUNTS = "mounts"


class DriverSettings(NamedTuple):
    """The checked options of the command. ``source`` is empty for a node driver that forwards its
    calls to the mount service in the directory ``mount_service``."""

    role: Role
    source: str
    driver: str
    node_id: str
    mount_service: Path | None
    caches: Path
    ready_file: Path | None
    stop_timeout_ms: int
    disk_cache_bytes: int | None = None

    @property
    def disk_cache_options(self) -> list[str]:
        """The mount options for the disk cache that all mounts of this node share, if any."""
        if self.disk_cache_bytes is None:
            return []
        directory = self.caches / self.driver / "disk-cache"
        return [f"disk_cache={directory}", f"disk_cache_size={self.disk_cache_bytes}"]
