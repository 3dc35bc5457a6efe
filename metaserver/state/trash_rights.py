"""Lookups in the trash for the permission checks of machines with limited access. Pure."""

from collections.abc import Callable
from itertools import islice

from ...fs.acl import ACCESS
from ...fs.attributes import Kind
from ...fs.errors import TideError
from ...fs.snapshot_inodes import TRASH, TRASH_FILES, split
from . import trash_view
from .tables.catalog import Tables
from .tables.inode import Inode
from .tables.trash_records import TrashDirectory

NAMES_TRIED = 64
"""A file with more names in the trash is reached only by its first ones."""

MaySearch = Callable[[Inode, bytes | None], bool]
"""Whether a path may lead through a directory with this ACL."""


def inode_with_acl(tables: Tables, number: int) -> tuple[Inode | None, bytes | None]:
    """An inode below a top directory, with the permissions that it has in the trash."""
    view, own = split(number)
    bins = tables.trash.bins
    if (where := bins.numbered(view)) is not None:
        return bins.inode(where, own), bins.xattrs(where, own).get(ACCESS)
    if not trash_view.is_in_tree(tables, number):
        return None, None
    try:
        shown = trash_view.attributes_at(tables, number)
    except TideError:
        return None, None
    if view == TRASH_FILES:
        volume = tables.inodes.require(own).volume
    else:
        volume = trash_view.directory_at(tables, number).volume
    inode = Inode(number, shown.kind, shown.mode, 1, shown.uid, shown.gid, 0, 0, 0, 0, 0, 0)
    inode.volume = volume
    return inode, trash_view.xattrs_at(tables, number).get(ACCESS)


def inode_named(tables: Tables, number: int, name: bytes) -> Inode | None:
    """The inode with a name in a directory of the trash."""
    view, own = split(number)
    if (where := tables.trash.bins.numbered(view)) is not None:
        return tables.trash.bins.find(where, own, name)
    tree = tables.trash.tree
    directory = tree.top(own) if view == TRASH else tree.directory(own)
    entry = None if directory is None else tree.find(directory, name)
    return None if entry is None else inode_with_acl(tables, trash_view.number_of(entry))[0]


def volume_reached(
    tables: Tables, number: int, may_search: MaySearch, owns: Callable[[Inode], bool]
) -> int:
    """The volume from whose root a path leads to an inode in the trash; 0: there is no path. The
    caller checks the path to and through that root."""
    view, own = split(number)
    tree = tables.trash.tree
    if view == TRASH:
        return own
    if (where := tables.trash.bins.numbered(view)) is not None:
        root = tables.trash.bins.inode(where, where.volume)
        return where.volume if root is not None and (own == where.volume or owns(root)) else 0
    if view == TRASH_FILES:
        parents = [*islice(tree.directories_of(own), NAMES_TRIED)]
    elif (directory := tree.directory(own)) is None:
        return 0
    elif directory.number == directory.hour:
        return directory.volume
    else:
        parents = [directory.parent]
    visited: set[int] = set()
    for parent in parents:
        at: TrashDirectory | None = tree.directory(parent)
        while at is not None and at.number not in visited:
            visited.add(at.number)
            shown = Inode(at.number, Kind.DIRECTORY, at.mode, 1, at.uid, at.gid, 0, 0, 0, 0, 0, 0)
            if not may_search(shown, tree.permissions(at).acl or None):
                break
            if at.number == at.hour:
                return at.volume
            at = tree.directory(at.parent)
    return 0
