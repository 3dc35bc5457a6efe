"""Finds the directories to which a change of the local tree gives more readers. Does no I/O."""

from typing import Any, NamedTuple

from ....fs import acl
from ....fs.messages.base import Request
from ....fs.messages.meta import RemoveXattr, Rename, RenameFlags, SetAttributes, SetXattr
from ...merge.gate import UNKNOWN, opens
from ...merge.permissions import Permissions
from .tree import Tree


class _Cached(NamedTuple):
    """The tree as a view of the privacy gate."""

    tree: Tree

    def permissions(self, inode: int) -> Permissions:
        known = self.tree.inode(inode)
        return UNKNOWN if known is None else self.tree.permissions(known)

    def directories(self, inode: int) -> list[int]:
        return [directory for directory, _ in self.tree.names_of(inode)]


def opened_directories(tree: Tree, request: Request[Any]) -> list[int]:
    """The cached directories that a request would open, by new permissions or by a move."""
    view = _Cached(tree)
    if isinstance(request, Rename):
        old, new = (request.parent, request.name), (request.new_parent, request.new_name)
        moves = [(old, new), (new, old)] if request.flags & RenameFlags.EXCHANGE else [(old, new)]
        return [
            inode
            for source, target in moves
            if (inode := tree.find(*source))
            and tree.is_directory(inode)
            and opens(view, inode, source[0], target[0])
        ]
    if isinstance(request, SetXattr | RemoveXattr) and request.name != acl.ACCESS:
        return []
    if not isinstance(request, SetAttributes | SetXattr | RemoveXattr):
        return []
    own = view.permissions(request.inode)
    is_opened = tree.is_directory(request.inode) and own.after(request).exceeds(own)
    return [request.inode] if is_opened else []
