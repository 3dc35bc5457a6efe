"""Names, deletes and loads the files of containers, and tracks which names are not synced.

The path of a container records its state. A cache directory has:

identity   text: the cluster of the containers; written last when a directory is initialised,
           and again as identity.copy
c/         the containers, see `client/wholefile/container.py`
aside/     the quarantine: changes that could not be published, for the user
base/      the contents of files before offline changes, see `ancestors.py`
history    the position in the history of the cluster, see `client/servers/known_history.py`
"""

import logging
from collections.abc import Iterable
from contextlib import closing
from itertools import count
from typing import NamedTuple

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk, NoDescriptorError
from ..cache_format import LOCAL_VERSIONS, QUARANTINE, CopyId
from .checked_file import DOUBTFUL, WATCHED
from .checksums import Seal
from .container import Container, Space
from .running_sums import RunningSeal

DIRECTORY = "c"
NEW = f"{DIRECTORY}/new"
KEPT = f"{DIRECTORY}/kept"
OPEN = f"{DIRECTORY}/open"
SEAL = f"{NEW}.seal."
"""Releases up to 0.7, which do not maintain seals, delete them as incomplete downloads."""
RUNNING_SEAL = f"{NEW}.sum."
QUARANTINE_PREFIX = "inode-"


class Whole(NamedTuple):
    """The parts of the name of a complete container."""

    inode: int
    version: int
    size: int
    checksum: int
    number: int
    """Unique, so that no two containers have the same path."""


def is_local_only(container: Container) -> bool:
    """Whether the container's version is local-only."""
    return container.version > LOCAL_VERSIONS


def was_synced(container: Container) -> bool:
    """Whether a changed container's name marks it as synced. Later writes may not be synced."""
    return container.path.startswith(KEPT)


def is_named_whole(container: Container) -> bool:
    """Whether the container's name has the checksum of its data."""
    return not container.changed and len(parts_of(container.path)) == len(Whole._fields)


def copy_named(path: str) -> CopyId | None:
    """The copy in the name of a complete container; None for any other path."""
    parts = parts_of(path)
    return CopyId(*parts[:-1]) if len(parts) == len(Whole._fields) else None


def intact_prefix(container: Container) -> CopyId | None:
    """The copy with which a container begins, unless `named_copies.py` has let it be changed."""
    return container.prefix or copy_named(container.path)


def path_of(start: str, parts: Iterable[int]) -> str:
    """A path that ends with these numbers."""
    return start + ".".join(f"{part:x}" for part in parts)


def parts_of(path: str) -> list[int]:
    """The numbers in a path; none if ``path_of`` has not made it."""
    text = path.removeprefix(f"{KEPT}.").removeprefix(f"{OPEN}.").removeprefix(f"{DIRECTORY}/")
    try:
        return [int(part, 16) for part in text.split(".")]
    except ValueError:
        return []


def seal_path(path: str, seal: Seal | RunningSeal) -> str:
    """The path of a seal of the container at ``path``."""
    return path_of(SEAL if isinstance(seal, Seal) else RUNNING_SEAL, (parts_of(path)[-1], *seal))


def seal_paths(container: Container, path: str) -> list[str]:
    """The paths of the seals that a container has while it is at ``path``."""
    seals = (container.seal, container.running_seal) if path.startswith((KEPT, OPEN)) else ()
    return [seal_path(path, seal) for seal in seals if seal is not None]


def seals_among(paths: Iterable[str]) -> dict[int, Seal]:
    """The seals by the numbers of their containers. A crash can leave two: the longer counts."""
    named = (parts_of(path.removeprefix(SEAL)) for path in paths if path.startswith(SEAL))
    return {parts[0]: Seal(*parts[1:]) for parts in sorted(named) if len(parts) == 3}


def running_seals_among(paths: Iterable[str]) -> dict[int, RunningSeal]:
    """The running seals by the numbers of their containers."""
    names = (path.removeprefix(RUNNING_SEAL) for path in paths if path.startswith(RUNNING_SEAL))
    named = (parts for parts in map(parts_of, names) if len(parts) == 1 + len(RunningSeal._fields))
    return {parts[0]: RunningSeal(*parts[1:]) for parts in named}


def quarantined_inode(path: str) -> int:
    """The inode of a ``free_quarantine_path``; 0 for any other path."""
    number = path.removeprefix(f"{QUARANTINE}/{QUARANTINE_PREFIX}").partition(".")[0]
    return int(number) if number.isdecimal() else 0


def free_quarantine_path(disk: Disk, inode: int) -> str:
    """An unused path in the quarantine, which is created if it is missing."""
    disk.make_directory(QUARANTINE)
    paths = (f"{QUARANTINE}/{QUARANTINE_PREFIX}{inode}.{number}" for number in count(1))
    return next(path for path in paths if not disk.exists(path))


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
        container.prefix = None

    def protect(
        self, container: Container, *, synced: bool = False, seal: Seal | None = None
    ) -> None:
        """Name a container so that it survives a process crash. ``synced``: the name marks it as
        usable after a machine crash too."""
        if not container.kept and not container.file.damage:
            self.number += 1
            parts = container.inode, container.version, self.number
            container.prefix = intact_prefix(container)
            path = path_of(f"{KEPT if synced else OPEN}.", parts)
            if seal is None or container.seal is not None:
                self.rename(container, path)
            else:
                is_sealed = self._store_seal(container, None, seal_path(path, seal))
                self.rename(container, path)
                container.seal = seal if is_sealed else None
            container.kept = True

    def unprotect(self, container: Container) -> None:
        """Undo ``protect`` for an unlinked file, which cannot be opened after this process ends."""
        if container.kept:
            self.rename(container, self.new_path())
            container.kept = False

    def rename(self, container: Container, path: str) -> None:
        """Move the file of a container."""
        if not container.file.writes and container.path.startswith(NEW):
            # The file of an empty container does not exist yet.
            self._disk.open(container.path, create=True).close()
        if container.seal is None and container.running_seal is None:
            self._disk.rename(container.path, path)
        else:
            self._rename_sealed(container, path)
        container.path = container.file.path = path
        self.named_later.pop(container, None)
        self.is_renamed = True

    def _rename_sealed(self, container: Container, path: str) -> None:
        """A kill must not separate the file from its seals."""
        needless = seal_paths(container, path)
        for seal in needless:
            self._store_seal(container, None, seal)
        try:
            self._disk.rename(container.path, path)
            needless = seal_paths(container, container.path)
        finally:
            for seal in needless:
                self.remove(seal)
        if not path.startswith((KEPT, OPEN)):
            container.seal = None

    def seal(self, container: Container, seal: Seal) -> None:
        """Give a container a seal, if it survives a restart. After a failure it has none."""
        if not container.path.startswith((KEPT, OPEN)):
            return
        old = container.seal and seal_path(container.path, container.seal)
        self.is_renamed = True
        is_stored = self._store_seal(container, old, seal_path(container.path, seal))
        container.seal = seal if is_stored else None

    def set_running_seal(self, container: Container, seal: RunningSeal | None) -> None:
        """Replace or remove the running seal of a container."""
        path = container.path
        before, container.running_seal = container.running_seal, seal
        if not path.startswith((KEPT, OPEN)):
            return
        old = before and seal_path(path, before)
        if seal is not None and not self._store_seal(container, old, seal_path(path, seal)):
            container.running_seal = None
        elif seal is None and old is not None:
            self.remove(old)

    def _store_seal(self, container: Container, old: str | None, path: str) -> bool:
        """Replace the file of a seal. After a failure there is none."""
        try:
            if old is None:
                self._disk.open(path, create=True).close()
            elif old != path:
                self._disk.rename(old, path)
        except TideError as error:  # the data is safe, but a restart may not publish it
            log.warning("the checksum of inode %d is not stored: %s", container.inode, error)
            if old is not None:
                self.remove(old)
            return False
        return True

    def unseal(self, container: Container) -> None:
        """Remove the seal of a container, if it has one."""
        if container.seal is not None:
            self.remove(seal_path(container.path, container.seal))
            container.seal = None

    def remove(self, path: str) -> None:
        """Delete a file, if it exists. A failure is only logged."""
        self.is_renamed = True
        try:
            self._disk.remove(path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                log.warning("cannot delete a cached file: %s", error)

    async def sync_files(self, paths: Iterable[str]) -> None:
        """Sync those of the files that exist."""
        for path in paths:
            if self._disk.exists(path):
                with closing(self._disk.open(path)) as file:
                    try:
                        await file.sync()
                    except TideError:
                        if not path.startswith(QUARANTINE):
                            file.drop_cached()  # or a restart would verify the unwritten pages
                        raise

    async def sync_names(self) -> None:
        """Put the names of the containers on stable storage."""
        try:
            await self._disk.sync_directory(DIRECTORY)
        except TideError:
            self.is_renamed = True
            raise

    # --- the quarantine

    def quarantine(self, container: Container) -> str:
        """Move the file of a container to the quarantine, unless it is there. Return its path."""
        if container.path.startswith(QUARANTINE):
            return container.path
        path = free_quarantine_path(self._disk, container.inode)
        try:
            self.rename(container, path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            # The file is gone. An empty one stands for it in the reports.
            self._disk.open(path, create=True).close()
            self.unseal(container)
            self.set_running_seal(container, None)
            container.path = container.file.path = path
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
        await self.sync_files(paths)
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
            container.verified = not whole.size and self._size(path) == 0
            container.file.expected = whole.size, whole.checksum
            container.file.is_replaceable = not is_local_only(container)
            if not container.verified:
                container.file.state = DOUBTFUL
        elif len(parts) == 3 and path.startswith((KEPT, OPEN)):
            inode, version, _ = parts
            self.number = max(self.number, parts[-1])
            if (size := self._size(path)) is None:
                log.warning("unsent data of inode %d is unreadable", inode)
                self.quarantine(Container(space, inode, version, 0, path))
                return None
            container = Container(space, inode, version, size, path)
            container.changed = container.kept = True
            # The earlier mount may have left dirty pages, or an error that nobody has received.
            container.file.state = WATCHED
        else:
            self.remove(path)
            return None
        self.number = max(self.number, parts[-1])
        container.find_data(is_changed=container.changed)
        return container

    def _size(self, path: str) -> int | None:
        """None if the file is damaged."""
        try:
            with closing(self._disk.open(path)) as file:
                return file.size()
        except NoDescriptorError:
            raise
        except TideError:
            return None
