"""Stores the base contents of files that were changed offline, for three-way merges.

    base/INODE.VERSION.SIZE.CHECKSUM   the file at this data version; numbers are hexadecimal

An ancestor is needed until the change is reintegrated, or until the user resolves the conflict that
refers to it. Retention is best effort: large files have no ancestor, and all ancestors are deleted
before an application gets NO_SPACE.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import closing

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ...fs.ports.disk import Disk
from ..cache_format import LOCAL_VERSIONS, CopyId
from .container import checksum_of_all

log = logging.getLogger(__name__)

DIRECTORY = "base"
_NEW = f"{DIRECTORY}/new"
SIZE_MAX_BYTES = MIB
COUNT_MAX = 4096
PART_OF_CACHE = 32
"""Ancestors take at most this fraction (1/n) of the file cache's capacity."""


class Ancestor(CopyId):
    """The components of an ancestor's file name."""

    __slots__ = ()

    @property
    def path(self) -> str:
        """The path relative to the cache directory."""
        return f"{DIRECTORY}/" + ".".join(f"{part:x}" for part in self)


class Ancestors:
    """The ancestors of one mount."""

    def __init__(
        self, disk: Disk, cache_bytes: int, is_based_on: Callable[[int, int], bool]
    ) -> None:
        """``is_based_on``: whether the offline log has changes based on a version of a file."""
        self.is_based_on = is_based_on
        self._disk = disk
        self._capacity_bytes = cache_bytes // PART_OF_CACHE
        self._of: dict[tuple[int, int], Ancestor] = {}
        self._failed: set[tuple[int, int]] = set()
        """The ancestors that could not be stored."""
        self._bytes = 0
        disk.make_directory(DIRECTORY)
        for name in disk.names(DIRECTORY):
            try:
                found = Ancestor(*(int(part, 16) for part in name.split(".")))
            except (ValueError, TypeError):
                self._remove(f"{DIRECTORY}/{name}")
            else:
                self._add(found)

    def lacks(self, inode: int, version: int, size: int) -> bool:
        """Whether a version is missing and can be stored. Only remote versions are stored."""
        return (
            0 < version <= LOCAL_VERSIONS
            and size <= SIZE_MAX_BYTES
            and (inode, version) not in self._of
            and (inode, version) not in self._failed
            and len(self._of) < COUNT_MAX
            and self._bytes + size <= self._capacity_bytes
        )

    def has(self, one: Ancestor) -> bool:
        """Whether an ancestor with this version, size and checksum is stored."""
        return self._of.get((one.inode, one.version)) == one

    def take(self, path: str, one: Ancestor) -> bool:
        """Move an otherwise unneeded file into the store. Return whether it was moved."""
        if not self.lacks(one.inode, one.version, one.size):
            return False
        try:
            self._disk.rename(path, one.path)
        except TideError as error:
            self.failed(one.inode, one.version, error)
            return False
        self._add(one)
        return True

    def copy(self, inode: int, version: int, content: Buffer) -> None:
        """Store ``content`` as an ancestor, if there is space."""
        if not self.lacks(inode, version, len(content)):
            return
        one = Ancestor(inode, version, len(content), checksum_of_all(content))
        try:
            with closing(self._disk.open(_NEW, create=True)) as file:
                file.truncate(0)
                if content:
                    file.write(0, [content])
            self._disk.rename(_NEW, one.path)
        except TideError as error:
            self.failed(inode, version, error)
            self._remove(_NEW)
        else:
            self._add(one)

    def failed(self, inode: int, version: int, error: TideError) -> None:
        """Record that an ancestor cannot be stored, to prevent retries."""
        log.info("cannot store the merge base of inode %d: %s", inode, error)
        self._failed.add((inode, version))

    async def copy_file(self, path: str, one: Ancestor) -> None:
        """Store a copy of a file that cannot be moved."""
        if not self.lacks(one.inode, one.version, one.size):
            return
        try:
            content = await self._read(path, one)
        except TideError as error:
            self.failed(one.inode, one.version, error)
        else:
            self.copy(one.inode, one.version, content)

    async def _read(self, path: str, one: Ancestor) -> Buffer:
        """Read and sync a file; CORRUPT if its size or checksum differs from the ancestor's."""
        with closing(self._disk.open(path)) as file:
            content = await file.read(0, one.size + 1)
            if len(content) != one.size or checksum_of_all(content) != one.checksum:
                raise TideError(Code.CORRUPT, path)
            await file.sync()
            return content

    async def find(self, inode: int, version: int) -> str:
        """Sync an ancestor and return its path; empty if it is missing or was damaged by a
        crash."""
        one = self._of.get((inode, version))
        if one is None:
            return ""
        try:
            await self._read(one.path, one)
            await self._disk.sync_directory(DIRECTORY)
        except TideError as error:
            log.info("%s cannot be used: %s", one.path, error)
            self.release(one.path)
            return ""
        return one.path

    async def read(self, inode: int, version: int) -> bytes:
        """The contents of a file at this version; empty if they are not stored."""
        if not await self.find(inode, version):
            return b""
        one = self._of.get((inode, version))
        return b"" if one is None else bytes(await self._read(one.path, one))

    def tidy(self, named: Collection[str]) -> None:
        """Delete the ancestors that no change is based on and no conflict refers to (``named``)."""
        self._failed.clear()
        for one in list(self._of.values()):
            if one.path not in named and not self.is_based_on(one.inode, one.version):
                self._delete(one)

    def release(self, path: str) -> None:
        """Delete the ancestor of a resolved conflict."""
        for one in [one for one in self._of.values() if one.path == path]:
            self._delete(one)

    def clear(self) -> bool:
        """Delete all ancestors. Return whether there were any."""
        existed = bool(self._of)
        for one in list(self._of.values()):
            self._delete(one)
        return existed

    def _add(self, one: Ancestor) -> None:
        self._of[one.inode, one.version] = one
        self._bytes += one.size

    def _delete(self, one: Ancestor) -> None:
        del self._of[one.inode, one.version]
        self._bytes -= one.size
        self._remove(one.path)

    def _remove(self, path: str) -> None:
        try:
            if self._disk.exists(path):
                self._disk.remove(path)
        except TideError as error:
            log.warning("cannot delete a merge base: %s", error)
