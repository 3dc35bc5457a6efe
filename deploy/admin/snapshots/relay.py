"""Relays the snapshot requests of unprivileged users through extended attributes of a directory.

`client/vfs/snapshot_xattrs.py` describes the attributes.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from ....fs.codec import decode, pack
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message, Request, reply_type, to_wire
from ....fs.messages.own_snapshots import (
    LIST_XATTR,
    REQUEST_XATTR,
    VOLUMES_XATTR,
    Relayed,
    SnapshotPage,
    VolumeRoots,
)
from ....fs.ports.randomness import RealRandomness
from ...exits import Exit, Failure

R = TypeVar("R", bound=Message)

_REASONS = {
    errno.ENODATA: "its mount runs an earlier release: ask the administrator to mount it again",
    errno.EACCES: "you may not read this directory, so you may not list its snapshots",
    errno.EROFS: "it is mounted read-only: use a writable mount",
}


def change(directory: Path, request: Request[R]) -> R:
    """Relay a mutation and return the leader's reply. The mount fills in the inode and the user."""
    name = REQUEST_XATTR + RealRandomness().bytes(16).hex().encode()
    with _explained(directory):
        os.getxattr(directory, name)  # a mount of an earlier release would store the attribute
        os.setxattr(directory, name, pack((request.METHOD, to_wire(request))))
    reply: R = _get(directory, name, reply_type(type(request)))
    return reply


def page(directory: Path, after: int) -> SnapshotPage:
    """The reply to ``ListOwnSnapshots``."""
    return _get(directory, b"%s%d" % (LIST_XATTR, after), SnapshotPage)


def volume_roots(directory: Path) -> list[int]:
    """The root inodes of all volumes."""
    return _get(directory, VOLUMES_XATTR, VolumeRoots).roots


def _get(directory: Path, name: bytes, kind: type[R]) -> R:
    with _explained(directory):
        relayed = decode(Relayed, os.getxattr(directory, name))
    if relayed.code:
        raise TideError(Code(relayed.code), relayed.detail)
    return decode(kind, relayed.reply)


@contextmanager
def _explained(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        reason = _REASONS.get(error.errno or 0, error.strerror)
        raise Failure(Exit.MISSING_PREREQUISITE, f"{directory}: {reason}") from None
