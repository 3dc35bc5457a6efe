"""Resolves the paths of one restore, without following symbolic links.

Directories are resolved once, so a restore stays in its tree even if a user replaces a directory by
a symbolic link meanwhile.
"""

import os
from pathlib import Path
from typing import TypeVar

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages import meta
from ....fs.messages.base import Request
from ....fs.permissions import READ, SEARCH, WRITE
from ....fs.snapshot_inodes import is_hidden, is_in_snapshot
from ...admin.leader.batching import RequestSender
from ...admin.leader.paths import entries_of
from ..files.permissions import Permissions, is_superuser

R = TypeVar("R", meta.Node, meta.Entry)

TOP = Path("/")


class ServerPaths:
    """The inodes at paths. ``permissions`` checks the calling user; it is None if only the rights
    of the machine apply."""

    def __init__(self, leader: RequestSender, *, as_user: bool) -> None:
        self.leader = leader
        self.permissions: Permissions | None = None
        if as_user and not is_superuser():
            self.permissions = Permissions(self._getxattr, read_only=False)
        self._known: dict[Path, Attributes] = {}
        """Directories, inodes in snapshots, and the files that this restore is creating."""
        self._tops: set[Path] = set()

    async def add_top(self, path: Path, inode: int) -> None:
        """Let paths begin at a directory. A relative ``path`` names a second tree."""
        self._known[path] = (await self.leader.call(meta.GetAttributes(inode))).attributes
        self._tops.add(path)

    async def known(self, path: Path) -> Attributes:
        """The attributes at a path, which may omit the changes of other clients."""
        missing = []
        while path not in self._known:
            missing.append(path)
            path = path.parent
        found = self._known[path]
        for below in reversed(missing):
            found = await self._look_up(found, below)
        return found

    async def current(self, path: Path) -> Attributes:
        """The attributes at a path, from the leader."""
        if path in self._tops:
            await self.add_top(path, self._known[path].inode)
            return self._known[path]
        return await self._look_up(await self.known(path.parent), path)

    async def listing(self, directory: Path) -> dict[str, Attributes]:
        """The entries of a directory."""
        found = await self.known(directory)
        if self.permissions is not None:
            await self.permissions.check(READ, found)
        listed = await entries_of(self.leader, found.inode)
        entries = {os.fsdecode(name): attributes for name, attributes in listed.items()}
        if self.permissions is None or await self.permissions.allows(SEARCH, found):
            for name, attributes in entries.items():
                self._learn(directory / name, attributes)
        return entries

    async def change(self, path: Path, request: Request[R]) -> None:
        """Send a request that creates or changes the inode at a path."""
        self._known[path] = (await self.leader.call(request)).attributes

    async def new_entry(self, path: Path, *, replace: bool = False) -> tuple[int, bytes]:
        """The directory and the name of an entry that is about to be created."""
        directory = await self.known(path.parent)
        if self.permissions is not None:
            await self.permissions.check_create(directory)
            if replace:
                try:
                    await self.old_entry(path)
                except TideError as error:
                    if error.code is not Code.NO_ENTRY:
                        raise
        self._known.pop(path, None)
        return directory.inode, os.fsencode(path.name)

    async def old_entry(self, path: Path, *, is_moved: bool = False) -> tuple[int, bytes]:
        """The directory and the name of an entry that is about to be removed or moved."""
        directory = await self.known(path.parent)
        if self.permissions is not None:
            found = await self.known(path)
            is_directory = found.kind is Kind.DIRECTORY
            await self.permissions.check_remove(directory, found, as_directory=is_directory)
            if is_moved and is_directory:
                await self.permissions.check(WRITE, found)  # its entry ``..`` changes
        self._known.pop(path, None)
        return directory.inode, os.fsencode(path.name)

    async def _look_up(self, directory: Attributes, path: Path) -> Attributes:
        if directory.kind is not Kind.DIRECTORY:
            raise TideError(Code.NOT_A_DIRECTORY, str(path.parent))
        if self.permissions is not None:
            await self.permissions.check(SEARCH, directory)
        entry = await self.leader.call(meta.Lookup(directory.inode, os.fsencode(path.name)))
        self._learn(path, entry.attributes)
        return entry.attributes

    def _learn(self, path: Path, found: Attributes) -> None:
        is_fixed = is_in_snapshot(found.inode) and not is_hidden(found.inode)
        if is_fixed or found.kind is Kind.DIRECTORY:
            self._known[path] = found

    async def _getxattr(self, inode: int, name: bytes) -> bytes:
        return (await self.leader.call(meta.GetXattr(inode, name))).value
