"""The port for directories that a server opens by absolute path: the disks of a chunkserver."""

from typing import Protocol

from .disk import Disk


class DirectoryLock(Protocol):
    """The lock of a directory. ``device`` is equal for directories on one file system."""

    device: int

    async def probe(self) -> None:
        """Raise TideError if the path now leads to another directory, or if a synced write fails. A
        full file system passes. A call that hangs can be cancelled."""
        ...

    def release(self) -> None: ...


class Directories(Protocol):
    """The directories of one machine."""

    def resolve(self, path: str) -> str:
        """The absolute path without symbolic links."""
        ...

    def disk(self, path: str) -> Disk:
        """Return the disk port for a directory, which need not exist."""
        ...

    def check_private(self, path: str) -> None:
        """Raise FOREIGN_FOLDER unless the directory exists, belongs to the user of this process,
        and is not world-writable."""
        ...

    def claim(self, path: str) -> DirectoryLock:
        """Lock a directory, creating it if missing. Raises BUSY or FOREIGN_FOLDER."""
        ...
