"""The port for directories that a server opens by absolute path: the disks of a chunkserver."""

from typing import Protocol

from .disk import Disk


class Claim(Protocol):
    """The lock of a directory. ``device`` is equal for directories on one file system."""

    device: int

    async def probe(self) -> None:
        """TideError: the path leads to another directory by now, or a synced write fails. A full
        file system passes. A call that hangs can be cancelled."""
        ...

    def release(self) -> None: ...


class Directories(Protocol):
    """The directories of one machine."""

    def resolve(self, path: str) -> str:
        """The absolute path without symbolic links."""
        ...

    def disk(self, path: str) -> Disk:
        """The files below a directory, which need not exist."""
        ...

    def check_private(self, path: str) -> None:
        """FOREIGN_FOLDER unless the directory exists, belongs to the user of this process, and is
        not writable for everybody."""
        ...

    def claim(self, path: str) -> Claim:
        """Lock a directory, and create it if missing. BUSY, FOREIGN_FOLDER."""
        ...
