"""Names, deletes and loads the files of containers, and tracks which names are not synced."""

import logging
from contextlib import closing

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from .container import Container, Space
from .paths import (
    DIRECTORY,
    KEPT,
    NEW,
    OPEN,
    QUARANTINE,
    QUARANTINE_PREFIX,
    Whole,
    free_quarantine_path,
    parts_of,
    path_of,
)

log = logging.getLogger(__name__)


class ContainerFiles:
    """The files in one cache directory."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.number = 0
        """The last number that was used to make a path unique."""
        self.is_renamed = False
        """Whether names in the directory may not be on stable storage."""
        self.unsynced_quarantined: list[str] = []
        """The quarantined files that may not be on stable storage."""
        self.replaced: list[str] = []
        """Paths to remove once the log that made them obsolete is on stable storage."""
        self.named_later: dict[Container, None] = {}
        """Containers that were sent. The offline log refers to their old names until the record of
        the sending is on stable storage."""

    # --- names

    def new_path(self) -> str:
        """A path for a container that does not survive a restart."""
        self.number += 1
        return f"{NEW}.{self.number:x}"

    def name_whole(self, container: Container, checksum: int) -> None:
        """Name a complete container, so that a later mount can verify and use it."""
        self.number += 1
        parts = container.inode, container.version, container.size, checksum, self.number
        self.rename(container, path_of(f"{DIRECTORY}/", parts))

    def protect(self, container: Container, *, synced: bool = False) -> None:
        """Name a container so that it survives a process crash. ``synced``: the name marks it as
        usable after a machine crash too."""
        if not container.kept:
            self.number += 1
            parts = container.inode, container.version, self.number
            self.rename(container, path_of(f"{KEPT if synced else OPEN}.", parts))
            container.kept = True

    def unprotect(self, container: Container) -> None:
        """Undo ``protect`` for an unlinked file, which cannot be opened after this process ends."""
        if container.kept:
            self.rename(container, self.new_path())
            container.kept = False

    def rename(self, container: Container, path: str) -> None:
        """Move the file of a container."""
        if container.file is None and container.path.startswith(NEW):
            # The file of an empty container does not exist yet.
            self._disk.open(container.path, create=True).close()
        self._disk.rename(container.path, path)
        container.path = path
        self.named_later.pop(container, None)
        self.is_renamed = True

    def remove(self, path: str) -> None:
        """Delete a file, if it exists. A failure is only logged."""
        self.is_renamed = True
        try:
            self._disk.remove(path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                log.warning("cannot delete a cached file: %s", error)

    async def sync_names(self) -> None:
        """Put the names of the containers on stable storage."""
        try:
            await self._disk.sync_directory(DIRECTORY)
        except TideError:
            self.is_renamed = True
            raise

    # --- the quarantine

    def quarantine(self, container: Container) -> str:
        """Move the file of a container to the quarantine, and return its new path."""
        path = free_quarantine_path(self._disk, container.inode)
        self.rename(container, path)
        self.unsynced_quarantined.append(path)
        return path

    def quarantined_paths(self) -> list[str]:
        """The paths of all quarantined containers, excluding other files in the quarantine."""
        names = self._disk.names(QUARANTINE) if self._disk.exists(QUARANTINE) else []
        return [f"{QUARANTINE}/{name}" for name in names if name.startswith(QUARANTINE_PREFIX)]

    async def sync_quarantine(self) -> None:
        """Sync the quarantined files, to which the conflict list refers."""
        if not self.unsynced_quarantined:
            return
        paths = list(self.unsynced_quarantined)
        for path in paths:
            if self._disk.exists(path):
                with closing(self._disk.open(path)) as file:
                    await file.sync()
        for directory in (QUARANTINE, ""):  # it may be new
            await self._disk.sync_directory(directory)
        del self.unsynced_quarantined[: len(paths)]

    # --- restart

    def load(self, space: Space, path: str) -> Container | None:
        """Load the container at a path. A useless file is deleted, and None is returned."""
        parts = parts_of(path)
        if len(parts) == len(Whole._fields):
            whole = Whole(*parts)
            container = Container(space, whole.inode, whole.version, whole.size, path)
            container.checksum = whole.checksum
            # An empty file is opened without waiting, so also without ``Containers.verify``.
            container.verified = not whole.size and not self._size(path)
        elif len(parts) == 3 and path.startswith((KEPT, OPEN)):
            inode, version, _ = parts
            container = Container(space, inode, version, self._size(path), path)
            container.changed = container.kept = True
        else:
            self.remove(path)
            return None
        self.number = max(self.number, parts[-1])
        container.find_data(is_changed=container.changed)
        return container

    def _size(self, path: str) -> int:
        with closing(self._disk.open(path)) as file:
            return file.size()
