"""Reads that use back references and recursive sizes: GetNames and GetTreeSize. Pure."""

from ...fs.errors import Code, TideError
from ...fs.messages.names import FoundName, GetNames, NamesOfInodes
from ...fs.messages.tree_size import GetTreeSize, TreeTotals
from ...fs.snapshot_inodes import is_in_snapshot
from . import keys
from .ancestry import Ancestry, Reach
from .machine import State
from .snapshot_reads import snapshot_with
from .tables.back_references import Link
from .tables.catalog import check_migrated

NAMES_MAX = 512
"""Inodes that one GetNames examines, and names that it returns."""
UNREPORTED_MAX = 500
"""Directories whose unreported sizes one GetTreeSize adds."""


def get_names(state: State, request: GetNames) -> NamesOfInodes:
    """Answer ``GetNames``."""
    check_migrated(state.tables)
    inodes = request.inodes[:NAMES_MAX]
    if not all(0 <= one <= keys.NUMBER_MAX for one in (*inodes, request.directory, request.cookie)):
        raise TideError(Code.INVALID, "an inode number or cookie is out of range")
    if request.snapshot:
        snapshot = snapshot_with(state, request.snapshot)
        if snapshot.epoch <= state.totals.migrated_index:
            raise TideError(Code.NOT_SUPPORTED, "the snapshot is older than the back references")
        state = state.at(snapshot)
    found: list[FoundName] = []
    after = Link(request.directory, request.cookie, b"")
    for done, inode in enumerate(inodes):
        for link in state.tables.back_references.of(inode, after):
            if len(found) == NAMES_MAX:
                return NamesOfInodes(found, done, after.directory, after.cookie)
            found.append(FoundName(inode, link.directory, link.name))
            after = link
        after = Link(0, 0, b"")
    return NamesOfInodes(found, len(inodes), 0, 0)


def get_tree_size(state: State, request: GetTreeSize) -> TreeTotals:
    """The stored size, plus what directories below have not reported yet."""
    tables = state.tables
    check_migrated(tables)
    if is_in_snapshot(request.inode):
        raise TideError(Code.NOT_SUPPORTED, "snapshots and the trash have no recursive sizes")
    top = tables.inodes.directory(request.inode).number
    sizes, subtree = tables.sizes, Ancestry(tables, top)
    total = list(sizes.of(top))
    unreported = sizes.unreported(UNREPORTED_MAX + 1)
    is_exact = len(unreported) <= UNREPORTED_MAX
    for directory in unreported if is_exact else ():
        reach = subtree.inside(directory)
        is_exact = is_exact and reach is not Reach.UNDECIDED
        if reach is Reach.REACHED and directory != top:
            total = [sum(pair) for pair in zip(total, sizes.difference(directory), strict=True)]
    occupied_bytes, apparent_bytes, files, directories = (max(0, one) for one in total)
    return TreeTotals(occupied_bytes, apparent_bytes, files, directories, is_exact)
