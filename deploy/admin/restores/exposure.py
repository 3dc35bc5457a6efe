"""Keeps a copy as private as the directories above its source have made that source.

A directory that not everyone may search is a *barrier*. If a barrier of the source has no equal or
stricter one above the copy, the top of the copy loses the permissions of the users whom it kept
out.
"""

import errno
from collections.abc import Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from stat import S_IMODE, S_IRWXG, S_IRWXO, S_ISDIR, S_IXGRP, S_IXOTH
from typing import NamedTuple

from ....fs import acl
from ....fs.attributes import Attributes, Kind
from ....fs.coverage import parent_of
from ....fs.errors import Code, TideError
from ....fs.messages.meta import GetXattr
from ....fs.permissions import SEARCH, SUPERUSER
from ..leader.batching import RequestSender
from ..leader.paths import attributes_of
from .file_operations import Files

_SEARCH_BITS = S_IXGRP | S_IXOTH


class Guarded(NamedTuple):
    """The fields that determine who may use an inode. ``acl``: empty if it has none."""

    mode: int
    uid: int
    gid: int
    acl: bytes = b""
    is_directory: bool = True

    @property
    def is_barrier(self) -> bool:
        entries = acl.decode(self.acl) if self.acl else ()
        return self.mode & _SEARCH_BITS != _SEARCH_BITS or any(
            not entry.permissions & SEARCH for entry in entries
        )

    @property
    def admits_group(self) -> bool:
        """Whether all members of the owning group are known to pass."""
        return bool(self.mode & S_IXGRP) and not self.acl

    def is_as_strict(self, barrier: "Guarded", trusted: Sequence[int]) -> bool:
        """Whether only ``trusted`` users pass this directory without passing ``barrier``."""
        if self.uid not in (barrier.uid, *trusted):
            return False
        passing = self.mode & _SEARCH_BITS
        if not passing or self.gid != barrier.gid:
            return not passing
        if passing == S_IXGRP and not self.acl and barrier.admits_group:
            return True
        return (passing, self.acl) == (barrier.mode & _SEARCH_BITS, barrier.acl)


def confined_mode(
    top: Guarded, above_source: Iterable[Guarded], above_copy: Iterable[Guarded], uid: int
) -> int:
    """The mode for the top of a copy that the user ``uid`` makes."""
    directories = [*above_copy, top] if top.is_directory else [*above_copy]
    trusted = SUPERUSER, uid, top.uid
    mode = top.mode
    for barrier in above_source:
        if barrier.is_barrier and not any(
            directory.is_as_strict(barrier, trusted) for directory in directories
        ):
            keeps_group = barrier.admits_group and barrier.gid == top.gid and not top.acl
            mode &= ~(S_IRWXO if keeps_group else S_IRWXG | S_IRWXO)
    return mode


def loses_barrier(above_source: Iterable[Guarded], above_copy: Sequence[Guarded], uid: int) -> bool:
    """Whether ``confined_mode`` can restrict any copy between these directories."""
    return any(
        barrier.is_barrier
        and not any(directory.is_as_strict(barrier, (SUPERUSER, uid)) for directory in above_copy)
        for barrier in above_source
    )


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
