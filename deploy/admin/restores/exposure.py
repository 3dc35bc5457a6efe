"""Reads the permissions by which a copy stays as private as its source (`fs/barriers.py`)."""

import errno
from itertools import takewhile
from pathlib import Path
from stat import S_IMODE, S_ISDIR

from ....fs import acl
from ....fs.attributes import Attributes, Kind
from ....fs.barriers import Guarded
from ....fs.coverage import parent_of
from ....fs.errors import Code, TideError
from ....fs.messages.meta import GetXattr
from ..leader.batching import RequestSender
from ..leader.paths import attributes_of
from .file_operations import Files

# --- by path


def guarded_at(files: Files, path: Path) -> Guarded:
    """The permissions of the inode at a path."""
    status = files.lstat(path)
    mode = status.st_mode
    value = optional_xattr(files, path, acl.ACCESS)
    return Guarded(S_IMODE(mode), status.st_uid, status.st_gid, value, S_ISDIR(mode))


def guarded_from_path(files: Files, directory: Path) -> list[Guarded]:
    """A directory and those above it in its file system. The directories above a mount point do not
    keep out the users of other mounts."""

    def device_of(path: Path) -> int:
        return getattr(files.lstat(path), "st_dev", 0)  # the servers show a single tree

    device = device_of(directory)
    paths = takewhile(lambda path: device_of(path) == device, (directory, *directory.parents))
    return [guarded_at(files, path) for path in paths]


def optional_xattr(files: Files, path: Path, name: bytes) -> bytes:
    """The value of an extended attribute; empty if there is none."""
    try:
        return files.getxattr(path, name)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
        return b""


# --- by inode


async def guarded(leader: RequestSender, found: Attributes) -> Guarded:
    """The permissions of an inode."""
    value = b""
    if found.has_xattrs:
        try:
            value = (await leader.call(GetXattr(found.inode, acl.ACCESS))).value
        except TideError as error:
            if error.code is not Code.NO_ATTRIBUTE:
                raise
    return Guarded(found.mode, found.uid, found.gid, value, found.kind is Kind.DIRECTORY)


async def guarded_from(leader: RequestSender, directory: int) -> list[Guarded]:
    """A live directory and all directories above it that this machine can see."""
    found: dict[int, Guarded] = {}
    while directory and directory not in found:
        found[directory] = await guarded(leader, await attributes_of(leader, directory))
        directory = await parent_of(leader, directory)
    return [*found.values()]
