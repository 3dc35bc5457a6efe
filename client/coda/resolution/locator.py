"""Finds the current paths of the names and inodes that conflicts refer to.

The servers know the parent of a directory, but not the names of a file. So a file that has left its
directory is found only if this mount has seen its new name.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import NamedTuple

from ....fs.attributes import Attributes, Kind
from ....fs.errors import TideError
from ....fs.messages.meta import GetAttributes
from ....fs.messages.mount import Located
from ..disconnected.conflicts import RemoteEntry
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import DEPTH_MAX, Tree
from ..reintegration.queries import GONE, entries
from .digests import lookup

_ESCAPED = re.compile(rb"\\x([89a-f][0-9a-f])")
"""A byte that is not UTF-8, as a display path shows it."""


class Found(NamedTuple):
    """A name and its inode, with the inode numbers of the mount: see ``Located``."""

    path: bytes = b""
    directory: int = 0
    name: bytes = b""
    attributes: Attributes | None = None

    def located(self) -> Located:
        """Convert to a ``Located`` message."""
        now = self.attributes
        inode = () if now is None else (now.inode, now.kind, now.data_version, now.links, now.size)
        return Located(self.path, self.directory, self.name, *inode)


class Locator:
    """Locates files for one request, caching directories for its duration. Works offline too."""

    def __init__(self, servers: DisconnectableServers, tree: Tree, root: int) -> None:
        """``root``: the inode at the mount point."""
        self._servers = servers
        self._numbers = servers.numbers
        self._tree = tree
        self._root = root
        self._paths: dict[int, bytes | None] = {root: b""}
        self._names: dict[int, dict[int, bytes]] = {}

    async def find(self, dentry: RemoteEntry, version: Attributes | None) -> Found:
        """Look up a recorded entry. If it does not exist, search for the recorded inode's new
        name."""
        found = await self.below(self._numbers.to_local(dentry.directory), dentry.name)
        if found.attributes is not None or version is None:
            return found
        with suppress(TideError):
            return (
                await self._search(self._numbers.to_local(version.inode), found.directory) or found
            )
        return found

    async def below(self, directory: int, relative: bytes) -> Found:
        """Resolve a path relative to a directory."""
        path = await self._path(directory)
        if path is None:
            return Found()
        if not relative:
            return Found(path or b"/")
        path += b"/" + relative
        *parents, name = relative.split(b"/")
        for parent in parents:
            above = await lookup(self._servers, directory, parent)
            if above is None or above.kind is not Kind.DIRECTORY:
                return Found(path, 0, name)
            directory = above.inode
        return Found(path, directory, name, await lookup(self._servers, directory, name))

    async def by_display_path(self, path: str) -> Found:
        """Resolve a path from the mount point, in which bytes may be escaped."""
        if not path.startswith("/"):
            return Found()
        literal = path[1:].encode()
        found = await self.below(self._root, literal)
        raw = _ESCAPED.sub(lambda match: bytes.fromhex(match[1].decode()), literal)
        if found.attributes is None and raw != literal:
            return await self.below(self._root, raw)
        return found

    async def exists(self, inode: int) -> bool:
        """Whether an inode of the mount has a name."""
        try:
            return (await self._servers.call(GetAttributes(inode))).attributes.links > 0
        except TideError as error:
            if error.code in GONE:
                return False
            raise

    async def _search(self, inode: int, directory: int) -> Found | None:
        if not await self.exists(inode):
            return None
        parent = await lookup(self._servers, inode, b"..")
        known = self._tree.entry(inode)
        for one in (parent and parent.inode, known and known[0], directory):
            if one and (name := await self._name_in(one, inode)):
                found = await self.below(one, name)
                if found.attributes is not None and found.attributes.inode == inode:
                    return found
        return None

    async def _path(self, directory: int) -> bytes | None:
        """The path of a directory; None if it was removed or is outside the mount."""
        chain: list[tuple[int, bytes]] = []
        while directory not in self._paths:
            parent = await lookup(self._servers, directory, b"..") if directory else None
            name = None if parent is None else await self._name_in(parent.inode, directory)
            if parent is None or name is None or len(chain) == DEPTH_MAX:
                self._paths[directory] = None
                break
            chain.append((directory, name))
            directory = parent.inode
        path = self._paths[directory]
        for inode, name in reversed(chain):
            path = self._paths[inode] = None if path is None else path + b"/" + name
        return path

    async def _name_in(self, directory: int, inode: int) -> bytes | None:
        known = self._tree.entry(inode)
        if known is not None and known[0] == directory:
            found = await lookup(self._servers, *known)
            if found is not None and found.inode == inode:
                return known[1]
        if directory not in self._names:
            listing = await entries(self._servers, directory)
            self._names[directory] = {one.attributes.inode: one.name for one in listing}
        return self._names[directory].get(inode)
