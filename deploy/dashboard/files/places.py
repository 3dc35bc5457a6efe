"""The file that a request names, and the connection through which the dashboard reads it.

Each request opens a connection of its own, in mode ``nfs``. Such a connection holds no lease, so a
suspended dashboard delays no client, and an idle dashboard has no session.
"""

import errno
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import PurePosixPath
from typing import NamedTuple, Self

from starlette.requests import Request

from ....client.api.async_file_system import AsyncFileSystem
from ....client.api.results import Stat
from ....client.fuse.st_ino import inode_of
from ....fs.snapshot_inodes import FIRST, NAME, is_hidden, is_in_snapshot, is_in_trash
from ...api.admin import arguments
from ...api.connect.connecting import connect_to_browse
from ..context import Context
from ..web import parameters

SNAPSHOTS = NAME.decode()
TIMEOUT_S = 10
"""A user waits for a page, and can reload it."""
_REMEDIES = {
    errno.EACCES: "the dashboard has the permissions of the user who started it",
    errno.ELOOP: "open the target of the link instead",
}


class BrowsedPath(NamedTuple):
    """An absolute path in a volume; without a volume, in the tree that a mount shows."""

    volume: str | None
    path: PurePosixPath

    @classmethod
    def of(cls, request: Request) -> Self:
        """The parameters ``volume`` and ``path``."""
        given = parameters(request)
        path = arguments.plain_path("the path", given.get("path") or "/")
        return cls(given.get("volume") or None, PurePosixPath(path))


class ContainingSnapshot(NamedTuple):
    """The snapshot that contains a file: the snapshot ``name`` of ``directory``."""

    directory: PurePosixPath
    name: str
    entry: PurePosixPath


def number(request: Request, name: str) -> int:
    """A parameter that is a whole number; 0 if it is absent."""
    text = parameters(request).get(name) or "0"
    return arguments.number(name, int(text) if text.isascii() and text.isdigit() else text)


def version_of(*sources: object) -> str:
    """A short text that changes with the sources of an answer. A page sends it back as the
    parameter ``known``, which saves the work for an unchanged answer."""
    return hashlib.sha256(ascii(sources).encode()).hexdigest()[:32]


@asynccontextmanager
async def connected(
    context: Context, place: BrowsedPath, timeout_s: float = TIMEOUT_S
) -> AsyncIterator[AsyncFileSystem]:
    """A connection that changes nothing, not even an atime, and follows no symbolic link."""
    async with connect_to_browse(context.connection.target.source, place.volume, timeout_s) as fs:
        try:
            yield fs
        except OSError as error:
            if (remedy := _REMEDIES.get(error.errno or 0)) is None or error.filename is None:
                raise
            raise OSError(error.errno, f"{error.strerror}: {remedy}", error.filename) from None


def inode_number(status: Stat) -> int:
    """The number that the servers use. A number that a mount would fold belongs to a snapshot."""
    return inode_of(status.st_ino) or FIRST - 1


def tree_of(status: Stat) -> str:
    """Where a file is: live, trash, snapshots (the directory ``.snapshots``) or snapshot."""
    inode = inode_number(status)
    if is_in_trash(inode):
        return "trash"
    return "snapshots" if is_hidden(inode) else "snapshot" if is_in_snapshot(inode) else "live"


async def origin_of(fs: AsyncFileSystem, path: PurePosixPath) -> ContainingSnapshot | None:
    """The snapshot that a path leads into. A real directory may also be named ``.snapshots``."""
    parts = path.parts
    for at, name in enumerate(parts[:-1]):
        if name == SNAPSHOTS:
            directory = PurePosixPath(*parts[:at])
            if tree_of(await fs.lstat(directory / name)) == "snapshots":
                return ContainingSnapshot(directory, parts[at + 1], PurePosixPath(*parts[at + 2 :]))
    return None
