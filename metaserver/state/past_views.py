"""Finds a directory in the trash and in the snapshots of its ancestors. Does no I/O.

A mount of that directory alone checks no permissions above it. So a view is withheld if the
directories that lead to it keep out users whom the live ones admit (`fs/barriers.py`).
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any

from ...fs.acl import ACCESS
from ...fs.barriers import Guarded, loses_barrier
from ...fs.errors import Code, TideError
from ...fs.messages.base import Request
from ...fs.messages.meta import GetAttributes
from ...fs.messages.self_service import ListPastViews, PastView, PastViews
from ...fs.permissions import SUPERUSER
from ...fs.snapshot_inodes import TRASH_DIRECTORIES, inode_in, is_in_snapshot
from .ancestry import DEPTH_MAX, STEPS_MAX
from .history import SnapshotRecord
from .keys import NUMBER_MAX
from .machine import State
from .operations.snapshots import described
from .snapshot_reads import snapshots_permissions
from .tables.catalog import Tables
from .tables.inode import Inode

SEARCHED_AT_ONCE = 100
"""The number of snapshots and hours for one page."""

_Found = Iterator[tuple[PastView, list[Guarded]]]
"""Views, each with the directories that lead to it."""


def past_views(
    state: State, request: ListPastViews, may_read: Callable[[Request[Any]], bool]
) -> PastViews:
    """Answer ``ListPastViews`` for a machine that ``may_read`` some inodes."""
    if is_in_snapshot(request.inode) or not 0 <= request.after < NUMBER_MAX // 4:
        raise TideError(Code.INVALID, f"no views of inode {request.inode} after {request.after}")
    tables = state.tables
    directory = tables.inodes.directory(request.inode)
    above = _ancestors(tables, directory, directory.volume) or []
    live = [_guarded(tables, ancestor) for ancestor in above]
    end = request.after + max(1, min(SEARCHED_AT_ONCE, STEPS_MAX // (1 + len(above))))
    searches = [*islice(_searches(state, directory, above), request.after, end + 1)]
    found = [
        (view, loses_barrier(leading, live, SUPERUSER))
        for search in searches[: end - request.after]
        for view, leading in search()
        if may_read(GetAttributes(view.inode))
    ]
    views = [view for view, is_withheld in found if not is_withheld]
    after = end if len(searches) > end - request.after else 0
    snapshots = sum(is_withheld for view, is_withheld in found if view.snapshot)
    return PastViews(views, after, snapshots, len(found) - len(views) - snapshots)


def _ancestors(tables: Tables, directory: Inode, top: int) -> list[Inode] | None:
    """The directories from the parent up to ``top``; None if it is not above the directory."""
    found: list[Inode] = []
    while directory.number != top:
        parent = tables.inodes.get(directory.parent) if directory.links else None
        if parent is None or directory.number == directory.volume or len(found) == DEPTH_MAX:
            return None
        found.append(directory := parent)
    return found


def _guarded(tables: Tables, directory: Inode) -> Guarded:
    stored = tables.xattrs.of_name(directory, ACCESS)
    return Guarded(directory.mode, directory.uid, directory.gid, stored or b"")


def _searches(state: State, directory: Inode, above: list[Inode]) -> Iterator[Callable[[], _Found]]:
    """One search for each snapshot and each hour of the trash."""
    tables = state.tables
    snapshots = tables.history.list
    for levels, ancestor in enumerate(above, 1):
        for epoch in snapshots.of_directory(ancestor.number):
            yield partial(_in_snapshot, state, directory, ancestor, levels, snapshots.at(epoch))
    top = tables.trash.tree.top(directory.volume)
    if top is not None and above:
        links = [next(tables.back_references.of(one.number), None) for one in (directory, *above)]
        names = [link.name for link in links[-2::-1] if link is not None]
        for _, hour in tables.trash.tree.listing(top, 0):
            yield partial(_in_hour, tables, directory, names, hour.target)


def _in_snapshot(
    state: State, directory: Inode, ancestor: Inode, levels: int, record: SnapshotRecord
) -> _Found:
    past = state.at(record).tables
    then = past.inodes.get(directory.number)
    if then is not None and (above := _ancestors(past, then, ancestor.number)):
        snapshot = described(record)
        inode = inode_in(snapshot.number, then.number)
        view = PastView(inode, then.uid, then.mode, snapshot.name, snapshot.made_ns, levels)
        leading = [_guarded(past, one) for one in above]
        yield view, [*leading, snapshots_permissions(state, ancestor)]


def _in_hour(tables: Tables, directory: Inode, names: list[bytes], hour: int) -> _Found:
    """An earlier directory with the same path is no view: it may have been someone else's."""
    tree = tables.trash.tree
    start = tree.directory(hour)
    level = [] if start is None else [(start, list[Guarded]())]
    for name in names:
        level = [
            (child, [*leading, Guarded(*tree.permissions(at))])
            for at, leading in level
            for entry in tree.versions(at, name)
            if entry.is_directory and (child := tree.directory(entry.target)) is not None
        ]
    for at, leading in level:
        if at.source == directory.number:
            yield PastView(inode_in(TRASH_DIRECTORIES, at.number), at.uid, at.mode), leading
