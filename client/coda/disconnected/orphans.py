"""Tracks the open files without a name that the servers do not have. Does no I/O.

Such a file was created or removed offline, or the servers have deleted it at the end of a session.
No other machine can reach it, so the emulator serves it even while the mount is connected.
"""

from collections.abc import Container, Iterator
from typing import Any

from ....fs.errors import Code, TideError
from ....fs.messages import meta
from ....fs.messages.base import Request
from ..tree.tree import Tree
from .local_locks import REQUESTS

_SERVED = (
    meta.GetAttributes,
    meta.SetAttributes,
    meta.Link,
    *REQUESTS,
    meta.GetXattr,
    meta.ListXattrs,
    meta.SetXattr,
    meta.RemoveXattr,
)


class Orphans:
    """``opened``: the open files of the mount."""

    def __init__(self, tree: Tree, opened: Container[int]) -> None:
        self._inodes: set[int] = set()
        self._tree = tree
        self._opened = opened

    def __iter__(self) -> Iterator[int]:
        return iter(self._inodes)

    def add(self, *inodes: int) -> None:
        """Let the emulator serve inodes."""
        self._inodes.update(inodes)

    def discard(self, inode: int) -> None:
        """Leave an inode to the servers again."""
        self._inodes.discard(inode)

    def concern(self, request: Request[Any]) -> bool:
        """Whether the emulator must serve a request."""
        inode = getattr(request, "inode", 0)
        return inode in self._inodes and isinstance(request, _SERVED)

    def adopt(self, request: Request[Any], error: TideError) -> bool:
        """Record the error of the servers for a request. Return whether the emulator serves it."""
        inode = getattr(request, "inode", 0)
        if error.code is Code.STALE_HANDLE and inode in self._opened:
            known = self._tree.inode(inode)
            if known is not None and not known.links:
                self._inodes.add(inode)
        return self.concern(request)
