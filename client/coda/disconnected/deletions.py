"""The permissions that protect a name when it is deleted offline. Pure.

The deletion states them when it is sent, so that the trash grants no more access, whatever other
clients have changed meanwhile. Inode numbers are local.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from ....fs import acl
from ....fs.attributes import Kind
from ....fs.messages.meta import Change, RemoveDirectory, Rename, RenameFlags, Unlink
from ....fs.messages.modlog import Ancestor
from ....metaserver.state.tables.inode import Inode
from .records import Base
from .tree import DEPTH_MAX, Tree


def deletes_in(request: Change[Any], displaced: int) -> int:
    """The directory in which a change removes or replaces a name; 0: none."""
    if isinstance(request, Rename) and displaced and not request.flags & RenameFlags.EXCHANGE:
        return request.new_parent
    return request.parent if isinstance(request, Unlink | RemoveDirectory) else 0


class Deletions:
    """Describes cached inodes as they are now."""

    def __init__(self, tree: Tree, base: Callable[[int], Base | None]) -> None:
        self._tree = tree
        self._base = base

    def ancestors(self, directory: int) -> list[Ancestor]:
        """A directory and those above it, as far as they are cached."""
        found: list[Ancestor] = []
        while len(found) < DEPTH_MAX and (known := self._tree.inode(directory)):
            directory, _ = self._tree.entry(directory) or (0, b"")
            found.append(self.described(known, directory))
        return found

    def described(self, known: Inode, directory: int) -> Ancestor:
        """An inode in a directory. Local changes do not count as those on the servers do, so only
        an ACL that is not cached is stated by a revision: that of the base."""
        seen = Ancestor.of(known.attributes(), directory if known.kind is Kind.DIRECTORY else 0)
        xattrs = dict(self._tree.tables.xattrs.of(known.number)) if known.xattrs else {}
        if xattrs or not known.xattrs:
            return seen.with_acl(xattrs.get(acl.ACCESS, b""))
        base = self._base(known.number)
        return replace(seen, revision=Ancestor.of(base.attributes, 0).revision) if base else seen
